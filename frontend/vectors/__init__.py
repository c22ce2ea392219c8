"""The `hnsw` and `ivfflat` indexes of pgvector, kept by Faiss in a process of its own. See DESIGN.md."""
