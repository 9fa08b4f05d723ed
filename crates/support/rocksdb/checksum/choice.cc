// RocksDB's CRC-32C on x86-64: the fast one if this processor has its instructions, otherwise the portable one.
#define crc32c crc32c_portable
#include "util/crc32c.cc"
#undef crc32c

namespace ROCKSDB_NAMESPACE {

namespace crc32c_fast {
uint32_t Extend(uint32_t crc, const char* data, size_t size);
}

namespace crc32c {

static bool IsFast() {
  static const bool fast = [] {
    __builtin_cpu_init();
    return __builtin_cpu_supports("sse4.2") && __builtin_cpu_supports("pclmul");
  }();
  return fast;
}

std::string IsFastCrc32Supported() { return IsFast() ? "Supported on x86" : "Not supported on x86"; }

uint32_t Extend(uint32_t crc, const char* data, size_t size) {
  return IsFast() ? crc32c_fast::Extend(crc, data, size) : crc32c_portable::Extend(crc, data, size);
}

uint32_t Crc32cCombine(uint32_t first, uint32_t second, size_t size_of_second) {
  return crc32c_portable::Crc32cCombine(first, second, size_of_second);
}

}  // namespace crc32c
}  // namespace ROCKSDB_NAMESPACE
