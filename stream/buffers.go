package stream

// maxKept is the largest buffer, in bytes, that producers and consumers keep for reuse.
const maxKept = 256 << 10
