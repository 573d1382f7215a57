package web_test

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"html"
	"log/slog"
	"net/http"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/state"
	"github.com/runnelmq/runnel/stream/streamtest"
	"github.com/runnelmq/runnel/stream/web"
	"github.com/runnelmq/runnel/stream/wire"
)

// sale is a record without a key, as those of examples/meter. Its time is a Second since 1970.
type sale struct {
	Customer, Item string
	Second         int64
}

const shopState = "_runnel_state.shop"

var (
	totals = state.Table[int]{Name: "totals"}
	hours  = state.Window[int]{Name: "hours", Size: time.Hour}

	tags     = regexp.MustCompile(`<[^>]*>`)
	excerpts = regexp.MustCompile(`<bdi>([^<]*)`)
)

// runShop starts a processor with a collection of each kind, which rejects the item "bad". It returns once that has caught up.
func runShop(t testing.TB, c stream.Client) (p *state.Processor, stop func()) {
	p = kit.Must(state.New(c, state.Config{Name: "shop", Address: "till-1", Logger: slog.New(slog.DiscardHandler)}))(t)
	hours.Handle(p, nil)
	join := state.Join[string, string]{Name: "paid", Within: time.Hour, UnpairedLeft: true}
	unpaid, _ := join.Handle(p, func(context.Context, *state.Tx, state.Joined[string, string]) error { return nil })
	sales := state.Input[sale]{Topic: "sales", Time: func(s sale) time.Time { return time.Unix(s.Second, 0) }}
	sales.Handle(p, func(ctx context.Context, tx *state.Tx, r state.Record[sale]) error {
		s := r.Value
		if s.Item == "bad" {
			return stream.Reject(errors.New("not for sale"))
		}
		if _, isLate := hours.Add(tx, s.Customer, r.Time, func(n *int) { *n++ }); isLate {
			return nil
		}
		totals.Put(tx, s.Customer, 1234)
		state.Table[sale]{Name: "items", Keep: 48 * time.Hour}.Put(tx, state.Key(s.Customer, "last"), s)
		state.Timer[string]{Name: "remind"}.Set(tx, s.Customer, r.Time.Add(24*time.Hour), s.Item)
		return unpaid.Add(ctx, tx, s.Customer, r.Time, s.Item)
	})
	stop = streamtest.Go(t, p.Run)
	kit.Check(t, p.CatchUp(t.Context()))
	return p, stop
}

func sell(t testing.TB, eng *stream.Engine, sales ...sale) {
	kit.Must(eng.Admin().EnsureTopic(t.Context(), "sales", stream.TopicConfig{Partitions: 1}))(t)
	for _, s := range sales {
		streamtest.Produce(t, eng, "sales", string(kit.Must(json.Marshal(s))(t)))
	}
}

func update(t *testing.T, p *state.Processor, change func(*state.Tx)) {
	t.Helper()
	kit.Check(t, p.Update(t.Context(), func(_ context.Context, tx *state.Tx) error {
		change(tx)
		return nil
	}))
}

func connect(t *testing.T, eng *stream.Engine) stream.Client {
	c := kit.Must(cluster.Connect(t.Context(), []string{"runnel:9092"}, &cluster.Options{Dial: wire.Dialer(eng)}))(t)
	t.Cleanup(func() { kit.Check(t, c.Close()) })
	return c
}

// read returns the words of a screen.
func read(t *testing.T, h http.Handler, address string) string {
	t.Helper()
	return strings.Join(strings.Fields(html.UnescapeString(tags.ReplaceAllString(get(t, h, address), " "))), " ")
}

// One search shows all of a key and nothing of another, whether the processor runs in the program, in another, or not at all.
func TestStateOfAKey(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		for _, customer := range []string{"ann", "anna"} {
			sell(t, eng, sale{customer, "tea", 7200}, sale{customer, "milk", 1}, sale{customer, "bad", 7200})
		}
		_, stop := runShop(t, eng)
		check := func(h http.Handler, status, lag string) {
			t.Helper()
			page := read(t, h, "?processor=shop&key=ann")
			shows(t, page, "table totals ann 1234", `table items ["ann","last"] {`, "expires at 1970-01-03 02:00:00",
				"window hours ann 1 1970-01-01 02:00:00 to 1970-01-01 03:00:00", `timer remind ann "tea" due at 1970-01-02 02:00:00`,
				`join paid, left ann "tea" at 1970-01-01 02:00:00`, "sales-0 offset 1", "late for window hours", "not for sale",
				"Found 1 late record. The search is complete.", "Found 1 dead letter. The search is complete.")
			kit.Eq(t, "shows another key", strings.Contains(page, "anna"), false)
			kit.Eq(t, "rows of the join", strings.Count(page, "join paid"), 1)
			shows(t, read(t, h, "?find=ann"), "table totals ann 1234", "in the state of 1 processor. Found 0 jobs.")
			shows(t, read(t, h, "?list=processors"), "shop "+status+" "+lag+" 2 2 1970-01-01 02:00")
			shows(t, read(t, h, "?processor=shop"), "shop "+status, "Lag "+lag+" offsets", "Lag sales", "hours Size 1h, Step 1h 2 entries")
		}
		local, remote := localPage(eng, nil), localPage(connect(t, eng), &web.Options{ShowState: true})
		byDefault := localPage(connect(t, eng), nil)
		for _, address := range []string{"?find=ann", "?processor=shop", "?processor=shop&key=ann", "?processor=shop&table=totals",
			"?processor=shop&records=dead"} {
			page := serve(t, byDefault, request(t.Context(), http.MethodGet, address)).Body.String()
			kit.Eq(t, address+" shows the state", strings.Contains(page, "totals") || strings.Contains(page, "not for sale"), false)
			kit.Eq(t, address+" names the option", strings.Contains(page, "ShowState"), address != "?find=ann")
		}
		check(local, "running", "0")
		check(remote, "runs elsewhere", "0")
		stop()
		sell(t, eng, sale{"bob", "tea", 7200})
		check(local, "stopped", "1")
		check(remote, "stopped", "1")

		for address, w := range crawl(t, remote) {
			kit.Eq(t, address, w.Code, http.StatusOK)
		}
		shows(t, get(t, local, "?group=shop"), `href="?processor=shop"`)
		shows(t, read(t, local, query("topic", shopState, "search", "records", "key", "ann")), "The screen of shop", "table totals: ann", " 1234 ")
		kit.Eq(t, "unknown", serve(t, remote, request(t.Context(), http.MethodGet, "?processor=none")).Code, http.StatusNotFound)
	})
}

// A reader is no standby, and its charts follow the owner in another program.
func TestStateOfAReader(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		sell(t, eng, sale{"ann", "tea", 7200})
		_, stop := runShop(t, connect(t, eng))
		streamtest.Go(t, kit.Must(state.New(eng, state.Config{Name: "shop", ReadOnly: true}))(t).Run)
		time.Sleep(time.Second)
		h := localPage(eng, nil)
		shows(t, read(t, h, "?"), "Processor shop reader Owner till-1 Clock")
		shows(t, read(t, h, "?processor=shop"), "shop reader", "Lag 0 offsets")

		sell(t, eng, sale{"ann", "tea", 7800})
		time.Sleep(2 * time.Second)
		stop()
		sell(t, eng, sale{}, sale{})
		shows(t, read(t, h, "?processor=shop"), "Lag 2 offsets", "0 to 2", "moved by 10 minutes", "Owner none")
	})
}

// The pages of a collection have each entry once and short addresses, also for the windows of one key and the longest keys.
func TestStatePages(t *testing.T) {
	kit.Slow(t)
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		p, _ := runShop(t, eng)
		var want []string
		update(t, p, func(tx *state.Tx) {
			for i := range 120 {
				want = append(want, fmt.Sprint(i))
				number := state.Number(int64(i))
				totals.Put(tx, state.Key("ann", number), i)
				state.Table[int]{Name: odd}.Put(tx, odd+strings.Repeat("é", 8000)+number, i)
				hours.Add(tx, "ann", time.Now().Add(time.Duration(i)*time.Hour), func(n *int) { *n = i })
			}
			large := state.Table[string]{Name: "large", Codec: stream.StringCodec()}
			large.Put(tx, odd, strings.Repeat("<evil>\u202e ", 100_000))
			large.Put(tx, "", odd)
		})
		for _, o := range []*web.Options{nil, {ShowState: true, Hide: func(*stream.Record) {}}} {
			h := localPage(eng, o)
			more := find(regexp.MustCompile(`href="([^"]*)">More of`), get(t, h, "?processor=shop&key=ann"))
			kit.Eq(t, "collections with more", len(more), 2)
			for _, address := range append(more, query("processor", "shop", "table", odd)) {
				kit.Eq(t, address, collect(t, h, address, excerpts), want)
				for _, target := range collect(t, h, address, links) {
					kit.Eq(t, "the address is short", len(target) < 4000, true)
				}
			}
			keys := find(regexp.MustCompile(`entry-key"><a href="([^"]*)`), get(t, h, "?processor=shop&table=large"))
			shows(t, read(t, h, keys[0]), `large "" 3c 65 76`, "binary")
			page := read(t, h, keys[1])
			shows(t, page, "977 KiB in all")
			kit.Eq(t, "the page is short", len(page) < 20_000, true)
			get(t, h, "?processor=shop")
			get(t, h, "?topic="+shopState)
		}
	})
}

// The search among dead letters leaves out what is not committed, stops at its limits, and continues without a gap or a repeat.
func TestStateLettersAreSearchedInSteps(t *testing.T) {
	kit.Slow(t)
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		ctx := t.Context()
		streamtest.CreateTopic(t, eng, "shop.dead", 2)
		runShop(t, eng)
		var want []string
		var records []stream.Record
		for i := range 3000 {
			value := fmt.Sprint("bob ", i)
			if i%40 == 0 {
				value = fmt.Sprint("ann ", i)
				want = append(want, value)
			}
			records = append(records, stream.Record{Key: fmt.Append(nil, i), Value: []byte(value)})
		}
		slices.Sort(want)
		streamtest.ProduceRecords(t, eng, "shop.dead", records...)
		producer := kit.Must(eng.NewProducer(ctx, stream.ProducerConfig{TransactionalID: "other"}))(t)
		for _, outcome := range []string{"aborted", "open"} {
			txn := kit.Must(producer.Begin(ctx))(t)
			kit.Must(txn.ProduceSync(ctx, &stream.Record{Topic: "shop.dead", Value: []byte("ann " + outcome)}))(t)
			if outcome == "aborted" {
				kit.Check(t, txn.Abort(ctx))
			}
		}

		lastLinks := regexp.MustCompile(`(?s)class="progress over".*?rel="next" href="([^"]*)"`)
		for _, c := range []stream.Client{eng, connect(t, eng)} {
			for _, limit := range []int64{1000, 0} {
				h := localPage(c, &web.Options{ShowState: true, SearchBytes: limit})
				var found []string
				for next := []string{"?processor=shop&records=dead&key=ann"}; len(next) > 0; {
					page := get(t, h, next[0])
					found = append(found, find(excerpts, page)...)
					next = find(lastLinks, page)
					kit.Eq(t, "is called complete", strings.Contains(page, "is complete"), len(next) == 0)
				}
				slices.Sort(found)
				kit.Eq(t, "dead letters", found, want)
			}
			shows(t, read(t, localPage(c, &web.Options{ShowState: true, SearchBytes: 1}), "?processor=shop&key=eve"),
				"Found 0 dead letters in the newest 16 of 3,002 offsets. There may be older ones.", "an open transaction holds back")
		}
	})
}

// No screen, address or search gives away what a hook hides, whether it knows the stored records or the application's.
func TestStateIsHidden(t *testing.T) {
	kit.Slow(t)
	mask := func(b []byte) []byte { return bytes.ReplaceAll(b, []byte("secret"), []byte("******")) }
	for name, hide := range map[string]func(*stream.Record){
		"text anywhere": func(r *stream.Record) { r.Key, r.Value = mask(r.Key), mask(r.Value) },
		"two topics": func(r *stream.Record) {
			if r.Topic == shopState || r.Topic == "sales" {
				r.Key, r.Value = nil, []byte("(hidden)")
			}
		},
		"stored records": func(r *stream.Record) {
			if len(r.Headers) == 0 || r.Topic != shopState {
				r.Key, r.Value = mask(r.Key), mask(r.Value)
			}
		},
		"whole keys and JSON, beside another mask": func(r *stream.Record) {
			r.Value = bytes.ReplaceAll(r.Value, []byte("7200"), []byte("0"))
			if state.Parts(string(r.Key))[0] == "secret" {
				r.Key = []byte("a customer")
			}
			if json.Valid(r.Value) {
				r.Value = mask(r.Value)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
				sell(t, eng, sale{"secret", "secret", 7200}, sale{"secret", "tea", 1}, sale{"secret", "bad", 7200})
				p, _ := runShop(t, eng)
				h := localPage(eng, &web.Options{ShowState: true, Hide: hide})
				for address, w := range crawl(t, h) {
					if body := w.Body.String(); strings.Contains(body, "secret") || strings.Contains(body, "73 65 63 72") {
						t.Errorf("%s shows the secret", address)
					}
				}

				update(t, p, func(tx *state.Tx) {
					for i := range 60 {
						totals.Put(tx, state.Key("secret", fmt.Sprint(i)), i)
					}
				})
				const table = "?processor=shop&table=totals"
				kit.Eq(t, "the pager has the secret", strings.Contains(get(t, h, table), "secret"), false)
				for _, search := range []string{"?find=", "?processor=shop&key=", table + "&key=", table + "&from="} {
					if strings.ReplaceAll(get(t, h, search+"secret"), "secret", "sesame") != get(t, h, search+"sesame") {
						t.Errorf("%s tells a right guess from a wrong one", search)
					}
				}
			})
		})
	}
}

// A hook that knows only a processor's input does not give away what the state has kept of it, on any screen or in any search.
func TestHideHidesStateUnlessShowState(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		sell(t, eng, sale{"secret", "secret", 7200}, sale{"secret", "tea", 1}, sale{"secret", "bad", 7200})
		runShop(t, eng)
		options := web.Options{Hide: func(r *stream.Record) {
			if r.Topic == "sales" {
				r.Key, r.Value = nil, nil
			}
		}}
		h := localPage(eng, &options)
		for address, w := range crawl(t, h) {
			if body := w.Body.String(); strings.Contains(body, "secret") || strings.Contains(body, "73 65 63 72") {
				t.Errorf("%s shows the secret", address)
			}
		}
		inTopic := "?topic=" + shopState + "&search=records"
		for _, search := range []string{"?find=", inTopic + "&key=", inTopic + "&text="} {
			if strings.ReplaceAll(get(t, h, search+"secret"), "secret", "sesame") != get(t, h, search+"sesame") {
				t.Errorf("%s tells a right guess from a wrong one", search)
			}
		}
		shows(t, read(t, h, "?processor=shop"), "ShowState")

		options.ShowState = true
		shows(t, read(t, localPage(eng, &options), "?processor=shop&table=totals"), "secret")
	})
}

// A hook can hide one table by its name.
func TestStateHidesOneTable(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		sell(t, eng, sale{"ann", "tea", 7200})
		runShop(t, eng)
		h := localPage(eng, &web.Options{ShowState: true, Hide: func(r *stream.Record) {
			if slices.ContainsFunc(r.Headers, func(h stream.Header) bool { return h.Key == "runnel.state" && string(h.Value) == "totals" }) {
				r.Value = []byte("xxx")
			}
		}})
		shows(t, read(t, h, "?processor=shop&key=ann"), "totals ann xxx", `remind ann "tea"`)
	})
}

// Neither the screen nor the search in everything loads a large state without being asked.
func TestLargeStateIsLoadedOnRequest(t *testing.T) {
	kit.Slow(t)
	temporary := t.TempDir()
	t.Setenv("TMPDIR", temporary)
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		p, stop := runShop(t, eng)
		update(t, p, func(tx *state.Tx) {
			for i := range 50_001 {
				totals.Put(tx, fmt.Sprint(i), i)
			}
		})
		h := localPage(eng, nil)
		shows(t, read(t, h, "?find=77"), "totals 77 77")
		stop()
		shows(t, read(t, h, "?processor=shop"), "Load the state")
		shows(t, read(t, h, "?find=77"), "Search it", "with 1 not searched")
		kit.Eq(t, "temporary copies", len(kit.Must(os.ReadDir(temporary))(t)), 0)
		shows(t, read(t, h, "?processor=shop&load=state"), "totals over 1,000 entries")
	})
}

// A state that cannot be read shows the way out, and leaves the rest of each screen.
func TestDamagedState(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		sell(t, eng, sale{"ann", "tea", 7200}, sale{"ann", "bad", 7200})
		_, stop := runShop(t, eng)
		stop()
		records := streamtest.ReadAll(t, eng, shopState)
		checkpoint := records[len(records)-1].Offset
		kit.Check(t, eng.Admin().DeleteRecords(t.Context(), map[stream.TopicPartition]int64{{Topic: shopState}: checkpoint}))

		h := localPage(eng, nil)
		for address, rest := range map[string]string{
			"?processor=shop": "Lag 0", "?processor=shop&key=ann": "not for sale", "?processor=shop&table=totals": "", "?find=ann": "1 not searched",
		} {
			shows(t, read(t, h, address), "runnel state export", rest)
		}
	})
}

// The screen opens although a transaction is open in the state topic, as after a kill of the owner.
func TestStateBehindAnOpenTransaction(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		_, stop := runShop(t, eng)
		stop()
		producer := kit.Must(eng.NewProducer(t.Context(), stream.ProducerConfig{TransactionalID: "killed"}))(t)
		txn := kit.Must(producer.Begin(t.Context()))(t)
		kit.Must(txn.ProduceSync(t.Context(), &stream.Record{Topic: shopState, Key: []byte("any")}))(t)
		began := time.Now()
		shows(t, read(t, localPage(eng, nil), "?processor=shop"), "a transaction is open there")
		kit.Eq(t, "it has opened soon", time.Since(began) < 5*time.Second, true)
	})
}
