//go:build long

package console

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"

	"pontoon/tests/internal/harness"
)

var differenceSeed = flag.Uint("console.seed", 1, "the `seed` for the texts that the console compares")

// Each difference turns the old text into the new one. Unless it has given up, it marks no more lines than a plain
// reference does.
func TestConsoleDifferenceProperties(t *testing.T) {
	t.Parallel()
	t.Log("seed", *differenceSeed)
	member := consoleCluster(t, 1).Procs[1]
	b := newTab(t, 1280, 800, harness.ReadFile(t, "testdata/differences.js"))
	b.open(member.URL)
	b.eval(fmt.Sprintf("void checkDifferences(%d).catch(String).then(text => window.failure = text)", *differenceSeed))
	b.waitFor("window.failure !== undefined")
	if failure := b.eval("failure"); failure != "" {
		t.Error(failure)
	}
}

// waitForChangedLines waits until the latest version in the history shows n removed and n added lines.
func (b *tab) waitForChangedLines(n int) {
	b.t.Helper()
	b.waitFor(fmt.Sprint("['del', 'ins']"+
		".every(tag => document.querySelectorAll('.history li:first-child ' + tag).length === ", n, ")"))
}

// 2,000 changed lines among 20,000 are shown exactly, also if the same lines occur elsewhere in the text.
func TestConsoleManyChangedLines(t *testing.T) {
	t.Parallel()
	member := consoleCluster(t, 1).Procs[1]
	b := newTab(t, 1280, 800)
	for key, lineOf := range map[string]func(i int, isChanged bool) string{
		"renamed": func(i int, isChanged bool) string { return fmt.Sprintln("host", i, isChanged) },
		"repeated": func(i int, isChanged bool) string {
			if i%10 == 5 {
				return fmt.Sprintln("on:", isChanged != (i%20 == 5))
			}
			return fmt.Sprintln("host", i)
		},
	} {
		var before, after strings.Builder
		for i := range 20_000 {
			before.WriteString(lineOf(i, false))
			after.WriteString(lineOf(i, i%10 == 5))
		}
		member.Put(key, before.String())
		member.Put(key, after.String())
		b.open(member.URL + "/#keys/" + key)
		b.click(".history button", "Show 1,188 more lines")
		b.click(".history button", "Show 2,800 more lines")
		b.waitForChangedLines(2000)
		b.wantNoText("given up")
	}
}

// A difference that is too hard says so, and the page responds between two such differences.
func TestConsoleDifferenceGivesUp(t *testing.T) {
	t.Parallel()
	member := consoleCluster(t, 1).Procs[1]
	random := rand.New(rand.NewPCG(uint64(*differenceSeed), 0))
	for range 3 {
		var text strings.Builder
		for _, i := range random.Perm(20_000) {
			fmt.Fprintln(&text, i)
		}
		member.Put("k", text.String())
	}
	b := newTab(t, phoneWidth, 800, `new MutationObserver(() => {
		window.hasPaused ||= document.querySelectorAll('.history .warning').length === 1;
	}).observe(document, {subtree: true, childList: true})`)
	b.open(member.URL + "/#keys/k")
	b.waitForText(".history li:nth-child(2) .warning", "The comparison has given up")
	b.want("window.hasPaused")
	b.checkLegible()
}

// The page responds between the hard differences of a change, and between those of the plans for an undo and an import.
func TestConsolePlanDifferencesTakeTurns(t *testing.T) {
	t.Parallel()
	member := consoleCluster(t, 1).Procs[1]
	random := rand.New(rand.NewPCG(uint64(*differenceSeed), 0))
	newValue := func() string { // short enough that one response has the values of both keys
		var value strings.Builder
		for range 25_000 {
			fmt.Fprintf(&value, "%x", random.IntN(16))
		}
		return value.String()
	}
	deploy(member, map[string]string{"a": newValue(), "b": newValue()})
	revision := deploy(member, map[string]string{"a": newValue(), "b": newValue()})
	// A task with the priority of the user's input has to run between the two differences.
	b := newTab(t, 1280, 800, `new MutationObserver(() => scheduler.postTask(() => {
		for (const group of document.querySelectorAll('.group')) {
			group.hasPaused ||= group.querySelectorAll('ins').length === 1;
		}
	}, {priority: 'user-blocking'})).observe(document, {subtree: true, childList: true})`)
	wantPause := func(view string) {
		t.Helper()
		b.waitFor("document.querySelectorAll('" + view + " .group ins').length === 2")
		b.want("document.querySelector('" + view + " .group').hasPaused")
	}
	b.open(fmt.Sprint(member.URL, "/#changes/", revision))
	wantPause("#change")
	b.click("#change button", "Undo")
	wantPause("#ask")
	b.click("#ask button", "Cancel")
	b.preview(exportOf(`{"key":"a","value":"`+newValue()+`"}`, `{"key":"b","value":"`+newValue()+`"}`))
	wantPause("#ask")
}

// A line with very many changes begins with a few of them, and leads to the whole line.
func TestConsoleManyChangesInOneLine(t *testing.T) {
	t.Parallel()
	member := consoleCluster(t, 1).Procs[1]
	after := strings.Repeat("call(new);", 1000) + "end"
	member.Put("k", strings.Repeat("call(old);", 1000)+"end")
	member.Put("k", after)
	b := newTab(t, phoneWidth, 800)
	b.open(member.URL + "/#keys/k")
	b.waitFor("document.querySelectorAll('.history ins mark').length === 100")
	b.checkLegible()
	b.click(".history ins button", "Show 900 more changes")
	b.waitFor("document.querySelectorAll('.history ins mark').length === 1000")
	b.want("document.querySelector('.history ins').textContent === " + quote(after))
}

// Each change in a long line has its own mark, and a byte that is not UTF-8 does not make a text binary.
func TestConsoleReadableDifferences(t *testing.T) {
	atBothSizes(t, func(t *testing.T, width int64) {
		member := consoleCluster(t, 1).Procs[1]
		b := newTab(t, width, 800)
		wantMarks := func(key, before, after, marks string) {
			t.Helper()
			member.Put(key, before)
			member.Put(key, after)
			b.open(member.URL + "/#keys/" + key)
			b.waitFor("[...document.querySelectorAll('.history mark')].map(e => e.textContent).join() === " + quote(marks))
			b.checkLegible()
		}
		code := strings.Repeat("f(a,b);", 10_000)
		wantMarks("minified", "one;"+code+"two;"+code+"red", "six;"+code+"all;"+code+"sky", "one,two,red,six,all,sky")
		word := strings.Repeat("ab", 10_000)
		wantMarks("word", "1"+word+"2"+word+"3", "7"+word+"8"+word+"9", "1,2,3,7,8,9")

		long := strings.Repeat("a line of the settings: €😀\n", 4000) // more than the 64 KiB that binary values show
		wantMarks("latin1", "caf\xe9\n"+long+"mode: on", "caf\xe8\n"+long+"mode: off", `\xe9,\xe8,n,ff`)
		b.waitForText("#content", `caf\xe8`+"\na line of the settings: €😀")
		b.waitForText(".history", "Bytes that are not UTF-8")
		b.waitForText("#value", "Not plain text")
		wantMarks("escape", "a stray \xe9", `a stray \xe9`, `\xe9,\xe9`)
	})
}

// Restoring shows the version and what it changes. It stores the exact bytes, even those that a text field would alter.
func TestConsoleRestoreVersion(t *testing.T) {
	atBothSizes(t, func(t *testing.T, width int64) {
		member := consoleCluster(t, 1).Procs[1]
		b := newTab(t, width, 800)
		for key, start := range map[string]string{
			"plain":  "name: shop\n",
			"crlf":   "name: shop\r\nport: 80\r\n",
			"mixed":  "name: shop\r\nport: 80\nuser: web\r",
			"latin1": "name: caf\xe9\n",
		} {
			old := start + "\nmode: safe"
			member.Put(key, old)
			revision := member.Export(key)[key].ModRevision
			member.Put(key, start+"\nmode: risky")
			b.open(member.URL + "/#keys/" + key)
			b.waitForText("#value h1", key)
			b.click(".history button", "Restore")
			b.waitForText("#restored", fmt.Sprint("Restore revision ", revision))
			b.waitForText("#restored del", "mode: risky")
			b.waitForText("#restored ins", "mode: safe")
			b.want("document.querySelectorAll('#restored :is(del, ins)').length === 2")
			b.want(fmt.Sprint("document.querySelector('#edit-value').readOnly === ", key != "plain"))
			b.checkLegible()

			member.Put(key, start+"\nmode: theirs")
			b.waitForText("#restored del", "mode: theirs")
			if key == "plain" {
				old = "typed"
				b.fill("#edit-value", old)
				b.waitForText("#restored ins", old)
			}
			b.click("#conflict button", "Overwrite theirs")
			b.waitForText(".facts", "written 4 times")
			member.Get(key, old)
		}
	})
}
