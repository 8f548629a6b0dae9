package lint

import (
	"fmt"
	"go/ast"
	"go/constant"
	"go/parser"
	"go/token"
	"go/types"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"pontoon/internal/base/config"
)

// docSource reads an unexported constant or variable from the source of the package in dir. It returns a single value,
// or the elements of an array.
func docSource(t *testing.T, dir, name string) (values []int64) {
	t.Helper()
	files, err := filepath.Glob(dir + "/*.go")
	if err != nil {
		t.Fatal(err)
	}
	units := strings.NewReplacer(
		"time.Hour", strconv.Itoa(int(time.Hour)),
		"time.Millisecond", strconv.Itoa(int(time.Millisecond)),
		"time.Minute", strconv.Itoa(int(time.Minute)),
		"time.Second", strconv.Itoa(int(time.Second)))
	find := func(n ast.Node) bool {
		v, ok := n.(*ast.ValueSpec)
		if !ok {
			return true
		}
		i := slices.IndexFunc(v.Names, func(id *ast.Ident) bool { return id.Name == name })
		if i < 0 || i >= len(v.Values) {
			return true
		}
		terms := []ast.Expr{v.Values[i]}
		if list, ok := v.Values[i].(*ast.CompositeLit); ok {
			terms = list.Elts
		}
		for _, term := range terms {
			tv, err := types.Eval(token.NewFileSet(), nil, token.NoPos, units.Replace(types.ExprString(term)))
			if err != nil {
				t.Fatalf("%s: %s: %v", dir, name, err)
			}
			value, _ := constant.Int64Val(tv.Value)
			values = append(values, value)
		}
		return true
	}
	for _, file := range files {
		source := read(t, file)
		if !strings.Contains(source, name) { // parsing takes much longer
			continue
		}
		f, err := parser.ParseFile(token.NewFileSet(), file, source, 0)
		if err != nil {
			t.Fatal(err)
		}
		ast.Inspect(f, find)
	}
	if len(values) == 0 {
		t.Fatalf("%s does not define %s", dir, name)
	}
	return values
}

func docConstant(t *testing.T, dir, name string) int64 {
	t.Helper()
	return docSource(t, dir, name)[0]
}

// docWindows returns how long results are stored for idempotency keys.
func docWindows(t *testing.T) string {
	t.Helper()
	var windows []string
	for _, ns := range docSource(t, "internal/data/kv", "minRetention") {
		windows = append(windows, time.Duration(ns).String())
	}
	last := len(windows) - 1
	return strings.Join(windows[:last], ", ") + " or " + windows[last]
}

// docCount formats a number as in docs/api.md.
func docCount[T int | int64](n T) string {
	s := strconv.FormatInt(int64(n), 10)
	for i := len(s) - 3; i > 0; i -= 3 {
		s = s[:i] + "," + s[i:]
	}
	return s
}

// docBytes formats a size as in docs/api.md.
func docBytes[T int | int64](n T) string {
	if n%(1<<20) == 0 {
		return strconv.FormatInt(int64(n>>20), 10) + " MiB"
	}
	return strconv.FormatInt(int64(n>>10), 10) + " KiB"
}

// TestDocsLimits checks that the table of limits in docs/api.md matches the constants in the code.
func TestDocsLimits(t *testing.T) {
	t.Chdir(root)
	c := config.Default()
	page, err := os.ReadFile("docs/api.md")
	if err != nil {
		t.Fatal(err)
	}
	root := func(name string) int64 { return docConstant(t, ".", name) }
	state := func(name string) int64 { return docConstant(t, "internal/data/kv", name) }
	http := func(name string) int64 { return docConstant(t, "internal/frontend/httpapi", name) }
	period := func(name string) time.Duration { return time.Duration(http(name)) }
	inProse := strings.NewReplacer("1m0s", "1 minute", "m0s", " minutes", "s", " s")
	rows := map[string]string{}
	for _, m := range regexp.MustCompile(`(?m)^\| ([^|]+) \| ([^|]+) \| [^|]*\|$`).FindAllStringSubmatch(string(page), -1) {
		rows[m[1]] = m[2]
	}
	delete(rows, "what")
	for _, want := range [][2]string{
		{"key", docCount(c.MaxKeyBytes) + " bytes"},
		{"value", docBytes(c.MaxValueBytes) + " (`--max-value-bytes`)"},
		{"body of a transaction or an atomic import", docBytes(root("maxTxnBytes"))},
		{"operations in a transaction, both branches together", docCount(http("maxTxnOps"))},
		{"comparisons in a transaction", docCount(http("maxTxnCompares"))},
		{
			"results of all gets in a transaction",
			docCount(state("MaxTxnItems")) + " entries, " + docBytes(state("MaxTxnReadBytes")) + "; " +
				docBytes(state("MaxStoredResultBytes")) + " with an `Idempotency-Key`",
		},
		{
			"page of a list",
			docCount(http("defaultLimit")) + " items by default, " + docCount(http("maxListLimit")) + " at most, " +
				docBytes(http("maxPageBytes")),
		},
		{"ETags in a header", docCount(state("MaxRevisions"))},
		{"`delimiter`", docCount(http("maxDelimiter")) + " bytes"},
		{"versions returned by `history=`", docCount(http("maxHistory"))},
		{
			"history for `revision=`, `history=` and `from=`",
			"usually 10 minutes; with [little memory](guarantees.md#limits), at most " + docCount(state("maxEvents")) +
				" changes or " + docBytes(state("maxEventSize")),
		},
		{
			"TTL",
			"`" + period("minTTL").String() + "` to `" + strconv.Itoa(int(period("maxTTL").Hours())) + "h` (" +
				strconv.Itoa(int(period("maxTTL").Hours()/24)) + " days)",
		},
		{"keys listed in a lease", docCount(docConstant(t, "internal/data/replica", "MaxLeaseKeys")) + "; `key_count` counts all"},
		{"`Idempotency-Key`", docCount(state("MaxIdempotencyKey")) + " characters"},
		{
			"stored results of requests with an `Idempotency-Key`",
			docCount(state("maxResults")) + " results, " + docBytes(state("maxResultBytes")),
		},
		{"minimum time for which a result is stored, depending on the number of results", inProse.Replace(docWindows(t))},
		{"keys and prefixes of a watch", docCount(http("maxWatchTerms"))},
		{
			"queue of a watch; a single message may be larger",
			docCount(docConstant(t, "internal/data/watch", "DefaultMaxMessages")) + " messages, " +
				docBytes(docConstant(t, "internal/data/watch", "DefaultMaxBytes")),
		},
		{
			"changes at one revision, with the previous values, if any of these keys is watched",
			"the lower of " + docBytes(docConstant(t, "internal/data/watch", "MaxLargeBytes")) + " and a sixteenth of the member's memory",
		},
		{"`progress=`", "`" + period("minProgress").String() + "` to `" + period("maxProgress").String() + "`"},
		{"open watches and long polls", docCount(docConstant(t, "internal/frontend/access", "MaxWatches"))},
		{"concurrent exports, undos and range history reads", docCount(root("maxExports"))},
		{"concurrent reads of older revisions", docCount(root("maxPastReads"))},
		{"requests waiting on the store", docCount(c.MaxInFlight) + " (`--max-in-flight`)"},
		{
			"memory for request bodies, except the first " + docBytes(http("minBodyBuffer")) +
				" of each; for imports in chunks, only lines above " + docBytes(http("lineBuffer")) + " count",
			docBytes(root("maxClientBytes")),
		},
		{"concurrent imports in chunks", docCount(http("maxImports")) + ", at most half of `--max-in-flight`"},
		{
			"pause in a request body",
			inProse.Replace(period("bodyIdleTimeout").String()) + "; imports in chunks must also send " + docBytes(http("importPiece")) +
				" every " + inProse.Replace(period("importProgress").String()),
		},
		{
			"memory for responses above " + docBytes(http("smallResponse")) + " that clients have not read yet",
			docBytes(root("maxClientBytes")),
		},
		{
			"active connections",
			"the lowest of " + docCount(c.MaxConns) + " (`--max-connections`), the open-file limit minus " +
				docCount(2*docConstant(t, "internal/base/config", "maxPeerConns")) + ", and one per " +
				docBytes(docConstant(t, "internal/base/config", "memoryPerConn")) + " of memory",
		},
		{"concurrent HTTP/2 requests, except health checks", "same as connections"},
		{"concurrent HTTP/2 requests on one connection", docCount(docConstant(t, "internal/frontend/conns", "maxStreams"))},
		{"memory for HTTP/2 requests, with their headers", docBytes(root("maxClientBytes"))},
		{"`timeout=`", fmt.Sprintf("%v s by default, %v s at most", c.DefaultTimeout.Seconds(), c.MaxTimeout.Seconds())},
		{"`Prefer: wait=`", docCount(http("maxWaitSeconds")) + " s"},
	} {
		want[1] = strings.ReplaceAll(want[1], "h0m0s", "h") // as people write durations
		if rows[want[0]] != want[1] {
			t.Errorf("docs/api.md: the limit of %s is %q, want %q", want[0], rows[want[0]], want[1])
		}
		delete(rows, want[0])
	}
	for name := range rows {
		t.Errorf("docs/api.md: no test for the limit of %s", name)
	}
}

// A restore accepts the largest value that any flag permits.
func TestRestoreAcceptsEveryValue(t *testing.T) {
	t.Chdir(root)
	most := docConstant(t, "internal/frontend/httpapi", "MaxStoredValue")
	for size, ok := range map[int64]bool{most: true, most + 1: false} {
		_, err := config.Parse([]string{"--max-value-bytes", strconv.FormatInt(size, 10)}, nil)
		if (err == nil) != ok {
			t.Errorf("--max-value-bytes %d: %v, and internal/frontend/httpapi restores values of up to %d bytes", size, err, most)
		}
	}
}
