package crash

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"runtime/debug"
)

// A Failure is a broken guarantee, with what is needed to reproduce it.
type Failure struct {
	Seed  uint64 // of the history: a campaign that begins with it fails in its first history
	Where string // the operation and the kind of crash
	Image string // file with the disk and its model, for Replay; "" if there is none
	Err   error  // starts with the invariant's code
}

func (f *Failure) Error() string {
	s := fmt.Sprintf("seed %d: %s: %v", f.Seed, f.Where, f.Err)
	if f.Image != "" {
		s += "\nimage: " + f.Image
	}
	return s
}

// Unwrap returns the underlying error.
func (f *Failure) Unwrap() error { return f.Err }

// setImage records the result of saving the failure's image.
func (f *Failure) setImage(name string, err error) {
	f.Image = name
	if err != nil {
		f.Image = "not written: " + err.Error()
	}
}

// catchPanic turns a panic of the code under test into an error, so that it is reported with its seed.
func catchPanic(f func() error) (err error) {
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("panic: %v\n%s", p, debug.Stack())
		}
	}()
	return f()
}

// failureAt wraps err in a Failure and prepends place, so that nested images read from the outside in.
func failureAt(place string, seed uint64, err error) *Failure {
	if f, ok := errors.AsType[*Failure](err); ok {
		return &Failure{Seed: seed, Where: place + "; then " + f.Where, Image: f.Image, Err: f.Err}
	}
	return &Failure{Seed: seed, Where: place, Err: err}
}

// random returns a generator that depends only on its two arguments.
func random(seed, stream uint64) *rand.Rand { return rand.New(rand.NewPCG(seed, stream)) }

// chance is true with probability p.
func chance(r *rand.Rand, p float64) bool { return r.Float64() < p }

// between returns a number from lo to hi, both included.
func between(r *rand.Rand, lo, hi int) int { return lo + r.IntN(hi-lo+1) }

// fill returns n bytes, usually random but sometimes zeros, like a lost sector.
func fill(r *rand.Rand, n int) []byte {
	p := make([]byte, n)
	if chance(r, 0.05) {
		return p
	}
	for i := 0; i < n; i += 8 {
		v := r.Uint64()
		for j := i; j < min(i+8, n); j++ {
			p[j] = byte(v)
			v >>= 8
		}
	}
	return p
}
