package stream

// maxReusedBuffer is the largest buffer, in bytes, that producers and consumers keep for reuse.
const maxReusedBuffer = 256 << 10
