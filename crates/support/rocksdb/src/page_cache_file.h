// A table file that serves a read with a timeout from the page cache, or not at all.
#pragma once

#include <sys/uio.h>

#include "env/io_posix.h"
#include "rocksdb/file_system.h"

namespace ROCKSDB_NAMESPACE {

class PageCacheFile : public FSRandomAccessFileOwnerWrapper {
 public:
  // `file` comes from the default file system, and is not mapped.
  explicit PageCacheFile(std::unique_ptr<FSRandomAccessFile>&& file)
      : FSRandomAccessFileOwnerWrapper(std::move(file)) {}

  IOStatus Read(uint64_t offset, size_t bytes, const IOOptions& options, Slice* result, char* scratch,
                IODebugContext* debug) const override {
    if (options.timeout.count() == 0) {
      return target()->Read(offset, bytes, options, result, scratch, debug);
    }
#ifdef RWF_NOWAIT
    const iovec buffer{scratch, bytes};
    // A short read lacks some pages. Any error is left to a read that may wait, which can tell the cause.
    if (preadv2(Descriptor::Of(*target()), &buffer, 1, offset, RWF_NOWAIT) == static_cast<ssize_t>(bytes)) {
      *result = Slice(scratch, bytes);
      return IOStatus::OK();
    }
#endif
    *result = Slice();
    return IOStatus::TimedOut("the read would wait for the disk");
  }

 private:
  // Only a subclass may name the descriptor. Opening the file again would take a second one.
  struct Descriptor : PosixRandomAccessFile {
    static int Of(const FSRandomAccessFile& file) {
      return static_cast<const PosixRandomAccessFile&>(file).*(&Descriptor::fd_);
    }
  };
};

}  // namespace ROCKSDB_NAMESPACE
