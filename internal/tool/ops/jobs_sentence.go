package ops

import (
	"cmp"
	"strings"

	"github.com/runnelmq/runnel/internal/kafka"
)

// Sentence is text in parts, so that the page can link the jobs in it, and hide their ids.
type Sentence struct {
	Phrases []Phrase `json:"phrases"`
	// IsFailure says that the sentence ends at a job that is failing or dead.
	IsFailure bool `json:"failure,omitzero"`
}

// Phrase is a part of a sentence.
type Phrase struct {
	Text Text `json:"text"`
	Role Role `json:"role,omitzero"`
	// Job is the job that the phrase names. Text is then that job's name as a child or an undo, if it has one.
	Job *JobRef `json:"job,omitzero"`
}

// Role says what a phrase is. A phrase without a role is fixed wording of the sentence.
type Role string

// The roles of phrases whose text comes from the user.
const (
	RoleName  Role = "name"
	RoleError Role = "error"
)

// String returns the sentence as plain text, which is not escaped yet.
func (s Sentence) String() string {
	var text strings.Builder
	for _, p := range s.Phrases {
		switch {
		case p.Job != nil:
			text.WriteString(kafka.Printable(string(cmp.Or(p.Job.ID, p.Text, Text(p.Job.Place())))))
		case p.Role == RoleName:
			text.WriteString(kafka.Printable(string(p.Text)))
		default:
			text.WriteString(string(p.Text))
		}
	}
	return text.String()
}

func say(words string) Sentence { return Sentence{}.words(words) }

func (s Sentence) add(p Phrase) Sentence {
	s.Phrases = append(s.Phrases, p)
	return s
}

func (s Sentence) words(words string) Sentence { return s.add(Phrase{Text: Text(words)}) }

func (s Sentence) name(name Text) Sentence { return s.add(Phrase{Text: name, Role: RoleName}) }

// job adds a phrase that names another job. ref may be nil.
func (s Sentence) job(name Text, ref *JobRef) Sentence {
	return s.add(Phrase{Text: name, Role: RoleName, Job: ref})
}

// failure ends the sentence with an error.
func (s Sentence) failure(text Text) Sentence {
	s.IsFailure = true
	if text = Text(strings.TrimSpace(string(text))); text == "" {
		return s
	}
	return s.words(": ").add(Phrase{Text: text, Role: RoleError})
}

func (s Sentence) then(rest Sentence) Sentence {
	s.Phrases = append(s.Phrases, rest.Phrases...)
	s.IsFailure = s.IsFailure || rest.IsFailure
	return s
}

// complete adds the full stop, unless that would look like a part of an error.
func (s Sentence) complete() Sentence {
	if s.Phrases[len(s.Phrases)-1].Role == RoleError {
		return s
	}
	return s.words(".")
}
