package crash

import (
	"fmt"
	"log/slog"
	"maps"
	"strings"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/state"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// oldImports names the directory of a killed engine with the processors "whole" and "half", whose import has and has not finished.
// Its first archive has the number firstWithImports.
const (
	oldImports       = "imports"
	firstWithImports = 21

	oldExport = `{"runnel_export":1,"processor":"whole","commits":9,"id":"11","history":"5","records":1,"sum":"13",` +
		`"erasures":1,"erased_at":946684740000}
{"table":"codes","key":"a","value":7}
{"end":true}`
)

func makeOldImportsDir(t *testing.T, dir string) {
	makeFlowsDir(t, dir, func(t *testing.T, c stream.Client) {
		kit.Must(state.Import(t.Context(), c, "whole", strings.NewReader(oldExport), state.ImportOptions{}))(t)

		small := stream.TopicConfig{Cleanup: stream.CleanupCompact, Config: map[string]string{"max.message.bytes": "1000"}}
		kit.Check(t, c.Admin().CreateTopic(t.Context(), "_runnel_state.half", small))
		tooLarge := fmt.Sprintf(`{"key":"b","text":"%2000s"}`, "")
		_, err := state.Import(t.Context(), c, "half", strings.NewReader(tooLarge), state.ImportOptions{Table: "codes"})
		kit.Says(t, err, stream.ErrRecordTooLarge, "repeat it")
	})
}

func openOldImports(t *testing.T, dir string) {
	openFlowsDir(t, dir, func(t *testing.T, c stream.Client) {
		for _, name := range []string{"whole", "half"} {
			var file strings.Builder
			err := state.Export(t.Context(), c, name, &file, state.ExportOptions{})
			if name == "half" {
				kit.Contains(t, fmt.Sprint(err), "has not finished")
			} else {
				kit.Contains(t, file.String(), `"key":"a","value":7`, `"erased_at":946684740000`)
			}
			own := strings.Replace(oldExport, "whole", name, 1)
			kit.Must(state.Import(t.Context(), c, name, strings.NewReader(own), state.ImportOptions{}))(t) // both can be repeated

			p := kit.Must(state.New(c, state.Config{Name: name, Logger: slog.New(slog.DiscardHandler)}))(t)
			stop := streamtest.Go(t, p.Run)
			kit.Check(t, p.View(t.Context(), func(v *state.View) error {
				kit.Eq(t, name, maps.Collect(oldCodes.Scan(v, state.Range{})), map[string]int{"a": 7})
				return nil
			}))
			stop()
		}
	})
}
