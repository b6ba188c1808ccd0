//! Heap costs of state, rounded up: the figures for [`crate::Shard::memory_bytes`].
//!
//! Each figure is an upper bound of what the collections and the allocator take, including slack and
//! half-filled nodes, but not the transient copy while a collection grows. A test compares them with real
//! allocations.

/// The memory cost in bytes of one heap block of `size_bytes`. An allocator's size classes waste up to an eighth, plus a few
/// bytes.
pub(crate) const fn block(size_bytes: usize) -> usize {
    size_bytes + size_bytes / 8 + 16
}

/// The cost of an `Arc` string or byte string, including its two reference counts.
pub(crate) const fn shared(size_bytes: usize) -> usize {
    block(16 + size_bytes)
}

/// The memory cost of a hash table entry, allowing for a table that is a bit less than half full after it has doubled.
pub(crate) const fn hash_entry(size_bytes: usize) -> usize {
    (size_bytes + 1) * 5 / 2
}

/// The cost of an entry in a B-tree with minimally filled nodes, including its share of the inner nodes.
pub(crate) const fn tree_entry(size_bytes: usize) -> usize {
    size_bytes * 5 / 2 + 8
}

/// The memory cost of a B-tree's first node, for entries of `size_bytes`. The node always has room for eleven entries, even
/// if it holds one.
pub(crate) const fn tree_node(size_bytes: usize) -> usize {
    block(11 * size_bytes + 16)
}

/// The memory cost of an entry in a vector that is kept at least three quarters full.
pub(crate) const fn vector_entry(size_bytes: usize) -> usize {
    size_bytes * 3 / 2
}
