package pages

import (
	"cmp"
	"slices"
	"strings"

	"github.com/runnelmq/runnel/internal/tool/ops"
	"github.com/runnelmq/runnel/stream"
)

// story is the part of a job's screen that says what has happened: its sentence, its timeline and its relatives.
type story struct {
	Summary     []phrase
	Tone        string
	Ancestors   []phrase
	Rows        []eventRow
	Span        string // the time that the rows cover
	Tree, Undos tree
}

// phrase is ops.Phrase as it is shown.
type phrase struct {
	Text, Address string
	Role          ops.Role
}

type tree struct {
	Branches []branch
	More     int
	Address  string // of the list that has those too
}

type branch struct {
	jobListRow
	About string // its kind, and its name as a child if Name is its id
	Tree  tree
}

func (v *visit) newStory(queue, address string, t *ops.Timeline) *story {
	s := &story{Tone: statusFor(t.Job.Word()).Tone}
	if t.Summary.IsFailure {
		s.Tone = "bad"
	}
	for _, p := range t.Summary.Phrases {
		s.Summary = append(s.Summary, v.newPhrase(queue, p))
	}
	for _, ancestor := range t.Ancestors {
		s.Ancestors = append(s.Ancestors, v.newPhrase(queue, ops.Phrase{Job: ancestor}))
	}
	s.Rows, s.Span = v.drawTimeline(address, t)
	s.Tree = v.newTree(queue, t.Tree)
	if t.Job.State != stream.JobFinished {
		s.Tree.Address = address + "&lists=all"
	}
	s.Undos = v.newTree(queue, ops.Tree{Children: t.Undos})
	return s
}

// visibleRef returns a reference without the id and kind if Config.Hide is set. The hook would need the other job's record to judge them.
func (v *visit) visibleRef(ref ops.JobRef) ops.JobRef {
	if v.site.config.Hide != nil {
		ref.ID = ""
		ref.Kind = ""
	}
	return ref
}

func shortName(name ops.Text) string { return shortened([]byte(name), previewLength) }

func (v *visit) newPhrase(queue string, p ops.Phrase) phrase {
	switch {
	case p.Job != nil:
		ref := v.visibleRef(*p.Job)
		name := cmp.Or(ref.ID, p.Text, ops.Text(ref.Place()))
		return phrase{Text: shortName(name), Address: jobAddress(queue, ref.Topic, ref.Partition, ref.Offset)}
	case p.Role == ops.RoleName:
		return phrase{Text: shortName(p.Text), Role: p.Role}
	}
	return phrase{Text: safeText(string(p.Text)), Role: p.Role}
}

func (v *visit) newTree(queue string, from ops.Tree) tree {
	t := tree{More: from.MoreChildren}
	for _, child := range from.Children {
		b := branch{
			Tree:   v.newTree(queue, child.Tree),
			Name:   shortName(cmp.Or(child.Name, "descendant")),
			Status: statusFor(child.Word()),
			Error:  shortError(string(child.Error)),
		}
		if child.Value != "" && v.site.config.Hide == nil { // see newChildRow
			b.preview = newPreview([]byte(child.Value))
		}
		if child.Job != nil {
			ref := v.visibleRef(*child.Job)
			b.Address = jobAddress(queue, ref.Topic, ref.Partition, ref.Offset)
			b.About = shortName(ref.Kind)
			if ref.ID != "" {
				b.About = joinParts(b.About, b.Name)
				b.Name = shortName(ref.ID)
			}
		}
		t.Branches = append(t.Branches, b)
	}
	return t
}

func shortError(text string) string {
	return strings.TrimSpace(string(prefixOf([]byte(text), previewLength)))
}

// joinParts joins the parts that are not empty.
func joinParts(parts ...string) string {
	return strings.Join(slices.DeleteFunc(parts, func(part string) bool { return part == "" }), " · ")
}
