// The prebuilt RocksDB calls the two-parameter `Compress` of newer Snappy releases. The source in librocksdb-sys
// has only the three-parameter version.
#include "snappy-sinksource.h"
#include "snappy.h"

namespace snappy {
size_t CompressOfTwo(Source* reader, Sink* writer) __asm__("_ZN6snappy8CompressEPNS_6SourceEPNS_4SinkE");

size_t CompressOfTwo(Source* reader, Sink* writer) {
    return Compress(reader, writer, CompressionOptions());
}
}  // namespace snappy
