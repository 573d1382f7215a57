package stream

// maxKept is the capacity of a buffer that is kept between calls.
const maxKept = 256 << 10
