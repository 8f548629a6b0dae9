package api

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"reflect"
	"strings"
	"testing"
	"testing/iotest"
)

// entryTexts are accepted or rejected by encoding/json, in ways in which the defaults of jsonv2 would partly differ.
var entryTexts = []string{
	`{"key":"a","value":"x\n\"é\ud83d\ude00","create_revision":1,"mod_revision":2,"version":3,"lease":"9223372036854775807",` +
		`"expires":"2027-01-02T03:04:05.678Z","ttl":"30s","protected":true,"deleted":true,"time":"2027-01-02T03:04:05Z"}`,
	`{}`,
	`null`,
	`{"key":"","value":""}`,
	`{"key":null,"value":null,"lease":null,"expires":null}`,
	`{"key_b64":"/w==","value_b64":""}`,
	`{"key":"a","later":{"key":"b","key":[1,null]},"mod-revision":4,"modrevision":5}`,
	`{"Key":"a","VALUE":"b"}`,
	`{"key":"a","key":"b"}`,
	"{\"key\":\"\xff\",\"value\":\"\\ud800\"}",
	`{"key":"","key_b64":"YQ=="}`,
	`{"value":"","value_b64":"YQ=="}`,
	`{"key":1}`,
	`{"value_b64":"!"}`,
	`{"lease":1}`,
	`{"version":1.5}`,
	`{"ttl":"soon"}`,
	`[]`,
}

// Scanning an entry again, as Entry.UnmarshalJSON does, would need several more allocations.
func TestBulkDecodingAllocations(t *testing.T) {
	items, watch := bulkResponses(40)
	for name, c := range map[string]struct {
		decode func() error
		want   float64 // per entry
	}{
		"list":    {func() error { return Unmarshal(items, new(List)) }, 3},
		"history": {func() error { return Unmarshal(items, new(History)) }, 3},
		"watch": {func() error {
			_, err := readAll(bytes.NewReader(watch))
			return err
		}, 4},
	} {
		allocations := testing.AllocsPerRun(3, func() {
			if err := c.decode(); err != nil {
				t.Fatal(err)
			}
		})
		if got := allocations / bulkEntries; got > c.want {
			t.Errorf("%s: %.1f allocations per entry, want at most %v", name, got, c.want)
		}
	}
}

// Lists, histories and watches must decode an entry as encoding/json does.
func FuzzDecodersAgree(f *testing.F) {
	for _, text := range entryTexts {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		if !json.Valid([]byte(text)) {
			return // it might be valid inside of the other texts
		}
		var want Entry
		wantErr := json.Unmarshal([]byte(text), &want)
		check := func(what string, err error, got func() Entry) {
			if (err == nil) != (wantErr == nil) {
				t.Errorf("%s with %s: got the error %v, want %v", what, text, err, wantErr)
			} else if err == nil && !reflect.DeepEqual(got(), want) {
				t.Errorf("%s with %s: got %+v, want %+v", what, text, got(), want)
			}
		}

		var entry Entry
		check("entry", Unmarshal([]byte(text), &entry), func() Entry { return entry })
		// The first item must leave nothing behind in the second.
		items := []byte(`{"later":1,"items":[` + entryTexts[0] + `,` + text + `]}`)
		var list, userList List
		check("list", Unmarshal(items, &list), func() Entry { return list.Items[1] })
		check("list in encoding/json", json.Unmarshal(items, &userList), func() Entry { return userList.Items[1] })
		var history History
		check("history", Unmarshal(items, &history), func() Entry { return history.Items[1] })
		changes, err := readAll(strings.NewReader(`{"later":1,"events":[{"entry":` + text + `}]}`))
		check("change", err, func() Entry { return changes[0].Events[0].Entry })
	})
}

func readAll(r io.Reader) (changes []Change, err error) {
	for change, err := range ReadChanges(r) {
		if err != nil {
			return changes, err
		}
		changes = append(changes, change)
	}
	return changes, nil
}

// A change must share nothing with the one before it.
func TestReadChanges(t *testing.T) {
	got, err := readAll(strings.NewReader(`{"revision":1,"events":[{"entry":{"key":"a"},"prev":{"key":"a"}}],"initial":true}
		{"revision":2,"events":[{"entry":{"key":"b"}}]}
		{"revision":3,"progress":true}`))
	want := []Change{
		{Revision: 1, Events: []Event{{Entry: Entry{Key: "a"}, Prev: &Entry{Key: "a"}}}, Initial: true},
		{Revision: 2, Events: []Event{{Entry: Entry{Key: "b"}}}},
		{Revision: 3, Progress: true},
	}
	if err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v and the error %v, want %+v", got, err, want)
	}
}

// A program may decode all pages into one variable, and keep their items.
func TestListKeepsEarlierItems(t *testing.T) {
	var page List
	var pages [][]Entry
	for _, key := range []string{"a", "b"} {
		if err := json.Unmarshal([]byte(`{"items":[{"key":"`+key+`"}]}`), &page); err != nil {
			t.Fatal(err)
		}
		pages = append(pages, page.Items)
	}
	if want := [][]Entry{{{Key: "a"}}, {{Key: "b"}}}; !reflect.DeepEqual(pages, want) {
		t.Errorf("got the pages %+v, want %+v", pages, want)
	}
	if err := json.Unmarshal([]byte(`null`), &page); err != nil || len(page.Items) != 1 {
		t.Errorf("after null, got the items %+v and the error %v, want the last page", page.Items, err)
	}
}

// A list must get nothing from the one before it, even if that was malformed, or had its items twice.
func TestListsShareNothing(t *testing.T) {
	const items = `"items":[{"key":"a","value":"secret"},{"key":"b","value":"secret"}]`
	for _, earlier := range []string{`{` + items + `}`, `{` + items + `,"items":[{"key":"c"}]}`, `{` + items + `,`} {
		_ = Unmarshal([]byte(earlier), new(List)) // only its side effects matter
		var list List
		err := Unmarshal([]byte(`{"items":[{"key":"x"},{"key":"y"},{ "key":"z"}]}`), &list)
		if want := []Entry{{Key: "x"}, {Key: "y"}, {Key: "z"}}; err != nil || !reflect.DeepEqual(list.Items, want) {
			t.Errorf("after %s: got %+v and the error %v, want %+v", earlier, list.Items, err, want)
		}
	}
}

func TestListKeepsEmptyAndNullApart(t *testing.T) {
	for text, want := range map[string][]Entry{`{"items":[]}`: {}, `{"items":null}`: nil, `{}`: nil} {
		var list List
		if err := json.Unmarshal([]byte(text), &list); err != nil || !reflect.DeepEqual(list.Items, want) {
			t.Errorf("%s: got %#v and the error %v, want %#v", text, list.Items, err, want)
		}
	}
}

// Wherever a stream ends or breaks, the error must tell that apart from malformed input.
func TestInterruptedChanges(t *testing.T) {
	line := `{"revision":12, "later":[null,-1.5e3,false],"events":[{"type":"put","entry":` + entryTexts[0] +
		`,"prev":{"key_b64":"/w=="}},{"type":"delete","entry":{"key":"b"},"prev":null}],"initial":true}`
	broken := errors.New("broken")
	for n := range len(line) {
		for cause, want := range map[error]error{io.EOF: io.ErrUnexpectedEOF, broken: broken} {
			if n == 0 && cause == io.EOF {
				want = nil
			}
			changes, err := readAll(io.MultiReader(strings.NewReader(line+"\n"+line[:n]), iotest.ErrReader(cause)))
			if len(changes) != 1 || !errors.Is(err, want) {
				t.Errorf("%v after %s: got %d changes and the error %v, want 1 and %v", cause, line[:n], len(changes), err, want)
			}
		}
	}

	malformed := []string{"<html>", `{"revision":"1"}`, `{"revision":1]`, `{"revision":1,}`, `{"events":[{"entry":{"lease":""}}]}`}
	for _, text := range malformed {
		_, err := readAll(strings.NewReader(text))
		if err == nil || errors.Is(err, io.ErrUnexpectedEOF) {
			t.Errorf("%s: got %v, want an error other than the end of the input", text, err)
		}
	}
}

const bulkEntries = 1000

// bulkResponses returns a list and a watch with bulkEntries entries each.
func bulkResponses(valueBytes int) (list, watch []byte) {
	var items [][]byte
	for i := range int64(bulkEntries) {
		e := Entry{
			Key:            fmt.Sprintf("app/%08d", i),
			Value:          bytes.Repeat([]byte("x"), valueBytes),
			CreateRevision: 10_000 + i,
			ModRevision:    20_000 + i,
			Version:        2,
		}
		item := e.AppendJSON(nil)
		items = append(items, item)
		watch = fmt.Appendf(watch, `{"revision":%d,"events":[{"type":"put","entry":%s}]}`+"\n", e.ModRevision, item)
	}
	return fmt.Appendf(nil, `{"items":[%s]}`, bytes.Join(items, []byte(","))), watch
}

func BenchmarkDecode(b *testing.B) {
	for _, valueBytes := range []int{40, 256} {
		list, watch := bulkResponses(valueBytes)
		b.Run(fmt.Sprint("list/", valueBytes), func(b *testing.B) {
			for b.Loop() {
				if err := Unmarshal(list, new(List)); err != nil {
					b.Fatal(err)
				}
			}
		})
		b.Run(fmt.Sprint("watch/", valueBytes), func(b *testing.B) {
			for b.Loop() {
				for _, err := range ReadChanges(bytes.NewReader(watch)) {
					if err != nil {
						b.Fatal(err)
					}
				}
			}
		})
	}
}
