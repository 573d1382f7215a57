package pages

import (
	"fmt"

	"github.com/runnelmq/runnel/internal/tool/ops"
)

// rowsPerPage is the length of tables.
const rowsPerPage = 50

// pager is the links below a list. Those that lead nowhere are "".
type pager struct {
	Position       string
	Previous, Next string
}

// window returns the rows of the page that a parameter asks for.
func (v *visit) window(parameter string) ops.Window {
	w := ops.Window{Count: rowsPerPage}
	if page := number[int32](v, parameter); page != nil {
		const lastPage = 1 << 24 // the product fits into 32 bits
		w.First = int(min(max(*page, 1), lastPage)-1) * rowsPerPage
	}
	return w
}

// pagerOf returns the links below a list with this many rows, or nil if the list fits on its first page.
func (v *visit) pagerOf(parameter string, rows int) *pager {
	w := v.window(parameter)
	if w.First == 0 && rows <= w.Count {
		return nil
	}
	page, pages := w.First/w.Count+1, max((rows+w.Count-1)/w.Count, 1)
	p := &pager{Position: fmt.Sprintf("Page %d of %d", page, pages)}
	if page > 1 {
		p.Previous = v.here(parameter, formatInt(min(page-1, pages)))
	}
	if page < pages {
		p.Next = v.here(parameter, formatInt(page+1))
	}
	return p
}
