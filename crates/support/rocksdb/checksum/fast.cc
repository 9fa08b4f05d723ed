// RocksDB's CRC-32C for processors with SSE 4.2 and PCLMULQDQ, in a namespace of its own. choice.cc calls it.
#define crc32c crc32c_fast
#include "util/crc32c.cc"
