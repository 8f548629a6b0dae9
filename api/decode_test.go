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
	`{"key":"a",}`,
	`[]`,
}

// Lists, histories and watches must decode an entry as encoding/json does.
func FuzzDecodersAgree(f *testing.F) {
	for _, text := range entryTexts {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		if !json.Valid([]byte(text)) && text != `{"key":"a",}` {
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
		change, err := NewChangeReader(strings.NewReader(`{"later":1,"events":[{"entry":` + text + `}]}`)).Read()
		check("change", err, func() Entry { return change.Events[0].Entry })
	})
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
}

// Wherever a stream ends or breaks, the error must tell that apart from malformed input.
func TestInterruptedChanges(t *testing.T) {
	line := `{"revision":12, "later":[null,-1.5e3,false],"events":[{"type":"put","entry":` + entryTexts[0] +
		`,"prev":{"key_b64":"/w=="}},{"type":"delete","entry":{"key":"b"},"prev":null}],"initial":true}`
	broken := errors.New("broken")
	for n := range len(line) {
		for cause, want := range map[error]error{io.EOF: io.ErrUnexpectedEOF, broken: broken} {
			if n == 0 {
				want = cause
			}
			changes := NewChangeReader(io.MultiReader(strings.NewReader(line+"\n"+line[:n]), iotest.ErrReader(cause)))
			if change, err := changes.Read(); err != nil || len(change.Events) != 2 {
				t.Fatalf("the complete change is %+v, %v", change, err)
			}
			if _, err := changes.Read(); !errors.Is(err, want) {
				t.Errorf("%v after %s: got %v, want %v", cause, line[:n], err, want)
			}
		}
	}

	for _, text := range []string{"<html>", `{"revision":"1"}`, `{"revision":1]`, `{"events":[{"entry":{"lease":""}}]}`} {
		_, err := NewChangeReader(strings.NewReader(text)).Read()
		if err == nil || errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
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
				changes := NewChangeReader(bytes.NewReader(watch))
				for range bulkEntries {
					if _, err := changes.Read(); err != nil {
						b.Fatal(err)
					}
				}
			}
		})
	}
}
