package meta

// JobCache spares the books of one queue most reads of the store: a job is usually read soon after it was written, and
// few keys have a line at a time. Its size is bounded. The zero value is empty. Not safe for concurrent use.
type JobCache struct {
	jobs  int
	lines int
	books []*JobBook // those that may have something in it
}

// The limits of a JobCache, which come to about 10 MiB.
const (
	maxCachedJobs  = 8192
	maxCachedLines = 65536
)

// bookCache is the part of a JobCache that belongs to one book. It never differs from the book's draft.
type bookCache struct {
	shared *JobCache
	listed bool // in shared.books
	jobs   map[int64]*Job
	lines  map[int64]Line
}

func (b *JobBook) listInCache() {
	c := &b.cache
	if !c.listed {
		c.listed = true
		c.shared.books = append(c.shared.books, b)
	}
}

// cacheJob follows a change of a job. A full cache is emptied, so that jobs that wait long do not keep it.
func (b *JobBook) cacheJob(job *Job) {
	c := &b.cache
	cached := c.jobs[job.Offset]
	isWorthIt := job.State != NoJob && job.State != JobDead && job.Reason == ""
	switch {
	case cached != nil && isWorthIt:
		*cached = *job
	case cached != nil:
		delete(c.jobs, job.Offset)
		c.shared.jobs--
	case isWorthIt:
		if c.shared.jobs >= maxCachedJobs {
			c.shared.dropJobs()
		}
		if c.jobs == nil {
			c.jobs = map[int64]*Job{}
			b.listInCache()
		}
		c.jobs[job.Offset] = new(*job)
		c.shared.jobs++
	}
}

func (c *JobCache) dropJobs() {
	for _, b := range c.books {
		b.cache.jobs = nil
	}
	c.jobs = 0
}

// cacheLine follows a change of a line. A full cache takes no more, since it is of most use while it has all.
func (b *JobBook) cacheLine(key int64, line Line) {
	c := &b.cache
	_, isCached := c.lines[key]
	switch {
	case isCached && line.isEmpty():
		delete(c.lines, key)
		c.shared.lines--
	case isCached:
		c.lines[key] = line
	case !line.isEmpty() && c.shared.lines < maxCachedLines:
		if c.lines == nil {
			c.lines = map[int64]Line{}
		}
		c.lines[key] = line
		c.shared.lines++
	}
}

// DropCache frees the book's part of the cache.
func (b *JobBook) DropCache() {
	c := &b.cache
	c.shared.jobs -= len(c.jobs)
	c.shared.lines -= len(c.lines)
	c.jobs = nil
	c.lines = nil
}
