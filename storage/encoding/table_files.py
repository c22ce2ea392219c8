"""The layout of RocksDB's table files, for storage views and spilled write buffers."""

from __future__ import annotations

from rocksdict import BlockBasedIndexType, BlockBasedOptions, Cache

_FILTER_BITS = 10  # per key, for 1 % of false positives


def table_options(block_cache: Cache, block_bytes: int) -> BlockBasedOptions:
    """Build the options of files with Bloom filters, whose memory is bounded by the cache.

    Indexes and filters are divided into blocks, which the cache holds. Only a list of those blocks stays outside it.
    """
    table = BlockBasedOptions()
    table.set_block_cache(block_cache)
    table.set_block_size(block_bytes)
    table.set_metadata_block_size(block_bytes)
    table.set_bloom_filter(_FILTER_BITS, False)
    table.set_index_type(BlockBasedIndexType.two_level_index_search())
    table.set_partition_filters(True)
    table.set_cache_index_and_filter_blocks(False)
    return table
