package undo

import (
	"errors"
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	"pontoon/internal/data/history"
	"pontoon/internal/data/kv"
	"pontoon/internal/data/record"
)

// newState returns a state with one revision for each line of a script. A line is SECOND AUTHOR OPERATION..., and an
// operation is KEY=VALUE, KEY=leased for a key with a lease, or -PREFIX for a delete. Lines are separated by semicolons.
// With archived, the whole history is in the archive.
func newState(t *testing.T, script string, archived bool) *kv.State {
	t.Helper()
	s := kv.NewState()
	if archived {
		apply(t, s, kv.Command{Op: kv.OpLimitHistory, Limits: &history.Limits{Total: 1 << 30}})
	}
	for line := range strings.SplitSeq(script, ";") {
		fields := strings.Fields(line)
		second, err := strconv.ParseInt(fields[0], 10, 64)
		if err != nil {
			t.Fatal(err)
		}
		txn := &kv.Txn{}
		for _, text := range fields[2:] {
			txn.Then = append(txn.Then, parseOp(text))
		}
		apply(t, s, kv.Command{Op: kv.OpTxn, Txn: txn, Wall: (1e9 + second) * 1000, By: principal(t, s, fields[1])})
	}
	return s
}

func parseOp(text string) kv.TxnOp {
	if prefix, isDelete := strings.CutPrefix(text, "-"); isDelete {
		return kv.TxnOp{Op: kv.OpDeleteRange, Span: record.Prefix(prefix)}
	}
	key, value, _ := strings.Cut(text, "=")
	op := kv.TxnOp{Op: kv.OpPut, Key: key, Value: []byte(value)}
	if value == "leased" {
		op.TTL = time.Hour
	}
	return op
}

// principal returns the principal of a token with all rights, which it creates if necessary.
func principal(t *testing.T, s *kv.State, name string) string {
	t.Helper()
	if _, exists := s.Token(name); !exists {
		apply(t, s, kv.Command{Op: kv.OpCreateToken, Token: &kv.Token{Name: name, Rights: kv.AllRights}})
	}
	token, _ := s.Token(name)
	return token.Principal
}

func apply(t *testing.T, s *kv.State, c kv.Command) kv.Result {
	t.Helper()
	res := s.Apply(s.Applied()+1, &kv.Batch{Commands: []kv.Command{c}}, nil)[0]
	if res.Refused != kv.NotRefused {
		t.Fatalf("%+v was refused: %v", c, res.Refused)
	}
	return res
}

func neverStop() error { return nil }

// newLog returns the log of a client that may read all keys except those that contain "secret".
func newLog(s *kv.State) *Log {
	return &Log{
		History:  s.History(),
		Readable: func(key string) bool { return !strings.Contains(key, "secret") },
		Stop:     neverStop,
	}
}

// eachLog runs a test with the changes of a script as recent events, and again with the archive.
func eachLog(t *testing.T, name, script string, test func(*testing.T, *Log)) {
	for _, archived := range []bool{false, true} {
		t.Run(fmt.Sprintf("%s/archived=%v", name, archived), func(t *testing.T) { test(t, newLog(newState(t, script, archived))) })
	}
}

func actionsText(t *testing.T, l *Log, to int64, limit int) string {
	t.Helper()
	actions, err := l.Actions(to, limit)
	if err != nil {
		t.Fatal(err)
	}
	var rows []string
	for _, a := range actions {
		keys := a.Key
		if keys == "" {
			keys = a.Prefix + "*"
		}
		rows = append(rows, fmt.Sprintf("%s %s +%d -%d %s", a.Change(), a.By, a.Written, a.Deleted, keys))
	}
	return strings.Join(rows, "; ")
}

func TestActions(t *testing.T) {
	for _, row := range []struct{ name, script, want string }{
		{"one revision", "0 al a/x/1= a/x/12=", "1 al +2 -0 a/x/*"},
		{"no folder", "0 al key1= key2=", "1 al +2 -0 key*"},
		{"puts and deletes", "0 al a/1=; 9 al -a/1 b/1=", "2 al +1 -1 *; 1 al +1 -0 a/1"},
		{"series", "0 al a/1=; 2 al a/2=; 4 al a/3=", "1-3 al +3 -0 a/*"},
		{"writes in two folders", "0 al a/x/1=; 0 al a/y/1=; 0 al a/x/2=; 0 al a/y/2=", "2-4 al +2 -0 a/y/*; 1-3 al +2 -0 a/x/*"},
		{"deletes in two folders", "0 al /a/x/1= /a/y/1=; 9 al -/a/x/; 9 al -/a/y/", "2-3 al +0 -2 /a/*; 1 al +2 -0 /a/*"},
		{"a subfolder in between", "0 al a/1=; 0 al a/x/1=; 0 al a/2=", "3 al +1 -0 a/2; 2 al +1 -0 a/x/1; 1 al +1 -0 a/1"},
		{"a longer key in between", "0 al a=; 9 al a=; 9 bo ab=; 9 al a=", "2-4 al +1 -0 a; 3 bo +1 -0 ab; 1 al +1 -0 a"},
		{"a job queue", "0 al j/1=; 0 bo -j/1; 0 al j/2=; 0 bo -j/2; 0 al j/3=", "1-5 al +3 -0 j/*; 2-4 bo +0 -2 j/*"},
		{"a lock in between", "0 al a/1=; 0 bo a/lock=leased; 0 bo -a/lock; 0 al a/2=", "1-4 al +2 -0 a/*"},
		{"a key gains and loses a lease", "0 al a=leased; 3 al a=; 6 al a=leased; 9 al -a", "3 al +1 -0 a; 2 al +1 -0 a"},
		{"same key", "0 al a/1=1; 1 al a/1=2; 1 al a/1=3", "2-3 al +1 -0 a/1; 1 al +1 -0 a/1"},
		{"new and existing keys", "0 al a/1=1; 9 al a/1=2; 9 al a/2=2", "2-3 al +2 -0 a/*; 1 al +1 -0 a/1"},
		{"pause", "0 al a/1=; 3 al a/2=", "2 al +1 -0 a/2; 1 al +1 -0 a/1"},
		{"other author", "0 al a/1=; 0 bo a/2=", "2 bo +1 -0 a/2; 1 al +1 -0 a/1"},
		{"other folder", "0 al /a/1=; 0 al /b/1=", "2 al +1 -0 /b/1; 1 al +1 -0 /a/1"},
		{"put, then delete", "0 al a/1=; 0 al -a/1", "2 al +0 -1 a/1; 1 al +1 -0 a/1"},
		{
			"other writers in between", "0 al a/1= a/2= a/3=; 9 al -a/1; 9 bo a/4=; 10 al -a/2; 10 al b/1=; 11 al -a/3; 11 bo a/5=",
			"7 bo +1 -0 a/5; 2-6 al +0 -3 a/*; 5 al +1 -0 b/1; 3 bo +1 -0 a/4; 1 al +3 -0 a/*",
		},
		{
			"key, then prefix", "0 al a/1= a/2= a/3=; 9 al -a/1; 9 al -a/",
			"3 al +0 -2 a/*; 2 al +0 -1 a/1; 1 al +3 -0 a/*",
		},
		{
			"deleted twice", "0 bo a/1=; 9 al -a/1; 9 bo a/1=; 9 al -a/1",
			"4 al +0 -1 a/1; 3 bo +1 -0 a/1; 2 al +0 -1 a/1; 1 bo +1 -0 a/1",
		},
		{"written again after a delete", "0 al a/1=; 0 bo -a/1; 0 al a/1=", "3 al +1 -0 a/1; 2 bo +0 -1 a/1; 1 al +1 -0 a/1"},
		{"unreadable keys are not counted", "0 al a/1= secret/1=; 9 al secret/2=", "1 al +1 -0 a/1"},
		{"unreadable keys do not split a series", "0 al a/1=; 0 al a/2= secret/1=; 0 al a/3=", "1-3 al +3 -0 a/*"},
		{"unreadable keys do not join a series", "0 al a/1=; 2 al a/secret=; 4 al a/2=", "3 al +1 -0 a/2; 1 al +1 -0 a/1"},
		{"long key", "0 al " + strings.Repeat("k", 300) + "=", "1 al +1 -0 " + strings.Repeat("k", maxShownBytes) + "*"},
	} {
		eachLog(t, row.name, row.script, func(t *testing.T, l *Log) {
			last := l.History.Revision()
			if got := actionsText(t, l, last, 100); got != row.want {
				t.Errorf("got  %s\nwant %s", got, row.want)
			}

			// A limit omits whole actions, and never shortens a series.
			rows := strings.Split(row.want, "; ")
			for limit := 1; limit < len(rows); limit++ {
				if got, want := actionsText(t, l, last, limit), strings.Join(rows[:limit], "; "); got != want {
					t.Errorf("limit %d:\ngot  %s\nwant %s", limit, got, want)
				}
			}
		})
	}
}

// Rows beyond the limit on open rows are still listed.
func TestActionsInManyFolders(t *testing.T) {
	var script []string
	for i := range maxOpenRows + 1 {
		script = append(script, fmt.Sprintf("0 al %d/key=", i))
	}
	l := newLog(newState(t, strings.Join(script, ";"), false))
	actions, err := l.Actions(l.History.Revision(), len(script))
	if err != nil || len(actions) != len(script) {
		t.Errorf("Actions returned %d rows and error %v, want %d rows", len(actions), err, len(script))
	}
}

func TestCandidatesGroupOnlyRecentRevisions(t *testing.T) {
	const writes = 100
	s := newState(t, strings.Repeat("0 al a=; ", writes)+"9 al -a", false)
	l := newLog(s)
	read := 0
	l.Stop = func() error {
		read++
		return nil
	}
	found, err := l.Candidates(viewAt(t, s, 0))
	if want := writes + 10; err != nil || !found.Certain || read > want {
		t.Errorf("Candidates read %d revisions, Certain is %v, error %v; want at most %d, and true", read, found.Certain, err, want)
	}
}

func TestCandidates(t *testing.T) {
	var routine string
	for i := range 20 {
		routine += fmt.Sprintf("; %d al job/%02d=; %[1]d al -job/%02d", 20+10*i, i)
	}
	for _, row := range []struct{ name, script, want, leased string }{
		{"one", "0 al a/1= a/2= secret=; 9 al -a/1; 9 al -a/2; 20 al -secret", "1: 2-3", ""},
		{"two", "0 al a/1= a/2=; 9 al -a/1; 20 al -a/2", "2: 3 2", ""},
		{"the key is back", "0 al a/1= a/2=; 9 al -a/1; 20 al -a/2; 30 al a/2=", "1: 2", ""},
		{"deleted twice", "0 al a=; 0 al -a; 0 al a=; 0 al -a", "1: 4", ""},
		{"the latest delete had a lease", "0 al a=; 0 al -a; 0 al a=leased; 0 al -a", "0:", "a="},
		{"the largest is the oldest", "0 al a/1= a/2=; 9 al -a/" + routine, "21: 42 40 38 36 34 32 30 28 26 2", ""},
	} {
		s := newState(t, row.script, false)
		found, err := newLog(s).Candidates(viewAt(t, s, 0))
		got := fmt.Sprint(found.Count, ":")
		for _, a := range found.Shown {
			got += " " + a.Change()
		}
		if leased := versionsText(t, found.Leased); err != nil || got != row.want || leased != row.leased {
			t.Errorf("%s: got %q and %q, %v; want %q and %q", row.name, got, leased, err, row.want, row.leased)
		}
	}
}

func TestCandidateIsCertain(t *testing.T) {
	for _, row := range []struct {
		name, script string
		want         bool
	}{
		{"one revision", "0 al a/1= a/2=; 9 al -a/", true},
		{"deleted again after an undo", "0 al a=; 0 al -a; 0 al a=; 0 al -a", true},
		{"a lock has changed since", "0 al a=; 9 al -a; 20 al lock=leased; 21 al -lock", true},
		{"an unreadable key has changed since", "0 al a=; 9 al -a; 20 al secret=", true},
		{"several revisions", "0 al a/1= a/2=; 9 al -a/1; 9 al -a/2", false},
		{"several rows", "0 al a/1= a/2=; 9 al -a/1; 20 al -a/2", false},
		{"a key was overwritten since", "0 al a= b=good; 9 al -a; 20 al b=wrong", false},
		{"the same revision has overwritten a key", "0 al a= b=good; 9 al -a b=wrong", false},
		{"a key has gained a lease since", "0 al a= b=; 9 al -a; 20 al b=leased", false},
		{"no delete", "0 al a=good; 9 al a=wrong", false},
	} {
		s := newState(t, row.script, false)
		found, err := newLog(s).Candidates(viewAt(t, s, 0))
		if err != nil {
			t.Fatal(err)
		}
		if found.Certain != row.want {
			t.Errorf("%s: Certain is %v, want %v", row.name, found.Certain, row.want)
		}
	}
}

// A range that is limited to its deletes brings back the newest value of each key.
func TestBeforeDeletes(t *testing.T) {
	eachLog(t, "script", "0 al a=1; 0 al -a; 0 al a=2 b=; 0 al -a", func(t *testing.T, l *Log) {
		l.NoPuts = true
		_, source, err := l.Before(Range{1, 4})
		if got := versionsText(t, source); err != nil || got != "a=2" {
			t.Errorf("got %q, %v", got, err)
		}
	})
}

// versionsText returns KEY=VALUE, or only KEY if it did not exist, followed by >REVISION if a put replaced it.
func versionsText(t *testing.T, source Source) string {
	t.Helper()
	var all []string
	err := source(func(v *Version) error {
		text := v.Key
		if v.Exists {
			text += "=" + string(v.Value)
		}
		if v.ReplacedBy != 0 {
			text += fmt.Sprint(">", v.ReplacedBy)
		}
		all = append(all, text)
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return strings.Join(all, " ")
}

func TestBefore(t *testing.T) {
	for _, row := range []struct {
		name, script string
		action       Range
		want         string
	}{
		{"one revision", "0 al a=1 b=2; 9 al -a b=3 c=4; 20 al b=5", Range{2, 2}, "a=1 b=2>2 c>2"},
		{"series", "0 al a/1=x a/2=y; 9 al -a/2; 9 al -a/1", Range{2, 3}, "a/1=x a/2=y"},
		{"same key", "0 al a/1=1; 9 al a/1=2; 9 al a/2=; 9 al a/1=3; 9 al a/1=4", Range{2, 5}, "a/1=1>5 a/2>3"},
		{"other writers in between", "0 al a=x b=y c=z; 9 al -a; 9 bo -b; 9 al d=; 9 al -c", Range{2, 5}, "a=x b=y c=z d>4"},
		{"unreadable key", "0 al a=1 secret=2; 9 al -", Range{2, 2}, "a=1"},
		{"unreadable first revision", "0 al a/secret=; 0 al a/1=", Range{1, 2}, "a/1>2"},
	} {
		eachLog(t, row.name, row.script, func(t *testing.T, l *Log) {
			action, source, err := l.Before(row.action)
			if err != nil {
				t.Fatal(err)
			}
			if got := versionsText(t, source); got != row.want {
				t.Errorf("the earlier versions are %q, want %q", got, row.want)
			}
			keys := len(strings.Fields(row.want))
			if (action == nil) != (keys == 0) {
				t.Errorf("the action for %d keys is %+v, want nil if and only if there are no keys", keys, action)
			} else if action != nil && action.Written+action.Deleted != keys {
				t.Errorf("the action has %d written and %d deleted keys, want %d in total",
					action.Written, action.Deleted, keys)
			}
		})
	}
}

func TestLogStops(t *testing.T) {
	stopped := errors.New("stopped")
	l := newLog(newState(t, "0 al a=", false))
	l.Stop = func() error { return stopped }
	if _, err := l.Actions(1, 1); err != stopped {
		t.Errorf("Actions: %v", err)
	}
	if _, _, err := l.Before(Range{1, 1}); err != stopped {
		t.Errorf("Before: %v", err)
	}
}
