// A file system that passes each call that needs a file descriptor through a function of retrying_env.rs.
// It opens each table file as a PageCacheFile.
#include <functional>

#include "page_cache_file.h"
#include "rocksdb/env.h"
#include "rocksdb/file_system.h"

using namespace ROCKSDB_NAMESPACE;

// As in RocksDB's db/c.cc, which has no function to wrap an Env.
struct rocksdb_env_t {
  Env* rep;
  bool is_default;
};

namespace {

// Returns the text of its error, which is valid until the next attempt, or null.
using Attempt = const char* (*)(void* call);
using Retry = void (*)(uint64_t seconds, Attempt attempt, void* call);

class RetryingFileSystem : public FileSystemWrapper {
 public:
  RetryingFileSystem(Retry retry, uint64_t seconds)
      : FileSystemWrapper(FileSystem::Default()), retry_(retry), seconds_(seconds) {}

  const char* Name() const override { return "RetryingFileSystem"; }

#define RETRIED(method, Options, Result)                                                                   \
  IOStatus method(const std::string& path, const Options& options, Result* result, IODebugContext* debug) \
      override {                                                                                           \
    return Run([&] { return target()->method(path, options, result, debug); });                           \
  }
  RETRIED(NewSequentialFile, FileOptions, std::unique_ptr<FSSequentialFile>)
  RETRIED(NewWritableFile, FileOptions, std::unique_ptr<FSWritableFile>)
  RETRIED(ReopenWritableFile, FileOptions, std::unique_ptr<FSWritableFile>)
  RETRIED(NewRandomRWFile, FileOptions, std::unique_ptr<FSRandomRWFile>)
  RETRIED(NewDirectory, IOOptions, std::unique_ptr<FSDirectory>)
  RETRIED(NewLogger, IOOptions, std::shared_ptr<Logger>)
  RETRIED(GetChildren, IOOptions, std::vector<std::string>)
  RETRIED(GetChildrenFileAttributes, IOOptions, std::vector<FileAttributes>)
  RETRIED(IsDirectory, IOOptions, bool)
  RETRIED(LockFile, IOOptions, FileLock*)

  IOStatus NewRandomAccessFile(const std::string& path, const FileOptions& options,
                               std::unique_ptr<FSRandomAccessFile>* result, IODebugContext* debug) override {
    IOStatus status = Run([&] { return target()->NewRandomAccessFile(path, options, result, debug); });
    if (status.ok() && !options.use_mmap_reads) {
      *result = std::make_unique<PageCacheFile>(std::move(*result));
    }
    return status;
  }

  // RocksDB renames the old file only after it has opened that file.
  IOStatus ReuseWritableFile(const std::string& path, const std::string& old_path, const FileOptions& options,
                             std::unique_ptr<FSWritableFile>* result, IODebugContext* debug) override {
    return Run([&] { return target()->ReuseWritableFile(path, old_path, options, result, debug); });
  }

 private:
  struct Call {
    std::function<IOStatus()> open;
    IOStatus status;
  };

  IOStatus Run(std::function<IOStatus()> open) const {
    Call call{std::move(open), IOStatus::OK()};
    Attempt attempt = [](void* pointer) {
      Call& call = *static_cast<Call*>(pointer);
      call.status = call.open();
      return call.status.ok() ? nullptr : call.status.getState();
    };
    retry_(seconds_, attempt, &call);
    return call.status;
  }

  const Retry retry_;
  const uint64_t seconds_;
};

}  // namespace

extern "C" rocksdb_env_t* etcd_rs_retrying_env(Retry retry, uint64_t seconds) {
  return new rocksdb_env_t{NewCompositeEnv(std::make_shared<RetryingFileSystem>(retry, seconds)).release(), false};
}
