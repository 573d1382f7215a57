package client

import (
	"cmp"
	"fmt"
	"time"
)

// The warnings that the queues of the engine and of a cluster both log.
const (
	WarnMissingTopic    = "a topic of the queue does not exist; the queue waits for it"
	WarnChangedSettings = "NewQueue has changed the settings of a queue that is open; the new ones apply to all its workers"
	WarnUnannounced     = "a replacement is stored, but the queue has not confirmed it; the old job ends when the queue reads the record"
	WarnOverrun         = "queue handler has not returned within MaxRunTime; its job and its worker wait for it"
)

// OverrunGrace is how long a handler has to return after MaxRunTime has ended its context, before it is logged.
const OverrunGrace = time.Second

// AppendChange adds a description of a setting to changes, if its value changes.
func AppendChange[T comparable](changes []string, setting string, from, to T) []string {
	if from == to {
		return changes
	}
	text := func(value T) string { return cmp.Or(fmt.Sprint(value), "none") }
	return append(changes, fmt.Sprintf("%s from %s to %s", setting, text(from), text(to)))
}

// WarnUndoAfterCut warns of an undo for a step that was interrupted. A queue or package job logs it, whichever knows of the step.
const WarnUndoAfterCut = "undo follows a step that was cut short, so the step's effect may arrive after it; see job.Retry.RunToEnd"
