package programs

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"pontoon/tests/internal/harness"
)

// Kubernetes programs list their objects once, and then keep them in a cache that a watch updates. If the watch cannot
// be resumed, they list all objects again. Such a relist is expensive in a large cluster. The API server's metrics show
// its own relists from the store, and its audit log shows those of its clients.

// logWatchErrors is the flag that makes a Kubernetes program log why its watches end.
const logWatchErrors = "--vmodule=reflector=4,cache_watcher=1"

var (
	cacheMetrics = regexp.MustCompile(`(?m)^apiserver_watch_cache_initializations_total.*`)
	watchErrors  = regexp.MustCompile(`(?i)too old resource version|watch ended with error|watch chan error|` +
		`failed to watch|unexpected ListAndWatch error|watcher close due to unresponsiveness`)
)

// auditFlags returns the flags that make the API server record all lists and watches.
func (k *kubernetes) auditFlags() []string {
	const policy = `
apiVersion: audit.k8s.io/v1
kind: Policy
omitStages: [RequestReceived]
rules: [{level: Metadata, verbs: [list, watch]}]
`
	return []string{"--audit-policy-file=" + k.file("audit.yaml", policy), "--audit-log-path=" + k.auditLog()}
}

func (k *kubernetes) auditLog() string { return filepath.Join(k.dir, "audit.json") }

// watchCaches returns how often the API server has filled each of its caches from the store, as lines of its metrics.
func (k *kubernetes) watchCaches() []string {
	k.Helper()
	lines := cacheMetrics.FindAllString(k.retryCtl("get", "--raw=/metrics"), -1)
	if len(lines) == 0 {
		k.Fatal("the API server has no metrics that match ", cacheMetrics)
	}
	return lines
}

// checkNoRelists checks that no program has listed its objects again since the time at which watchCaches returned
// caches. This includes watches that ended with "too old resource version", because a relist follows them.
func (k *kubernetes) checkNoRelists(caches []string, since time.Time) {
	for _, line := range k.watchCaches() {
		if !slices.Contains(caches, line) {
			k.Error("the API server has listed objects again: ", line)
		}
	}
	k.checkAuditLog(since)
	if k.Failed() {
		k.printWatchErrors()
	}
}

// checkAuditLog checks that no client has listed objects that it had watched before.
func (k *kubernetes) checkAuditLog(since time.Time) {
	watches := map[string]*auditEvent{} // the latest one of each cache
	filled := map[string]bool{}         // by program
	for _, e := range k.auditEvents() {
		if previous := watches[e.cache()]; previous == nil {
			filled[e.program()] = filled[e.program()] || e.fillsCache()
		} else if e.fillsCache() && e.Received.After(since) {
			k.reportRelist(e, previous)
		}
		if e.Verb == "watch" && e.ResponseStatus.Code == http.StatusOK {
			watches[e.cache()] = e
		}
	}
	for _, name := range []string{"kube-apiserver", "kube-controller-manager", "kube-scheduler"} {
		if !filled[name] {
			k.Errorf("the audit log does not show the first lists of %s, so it would not show later ones", name)
		}
	}
}

// reportRelist fails the test, with one exception. KWOK never resumes a watch: it sets resourceVersion=0 in all of them
// (Option.setup in its package informer), which requests all objects. This happens on any store: client-go renews each
// watch after 5 to 10 minutes, and the API server closes the watches of slow clients. If a watch of KWOK ends with an
// error, a list follows, which does count.
func (k *kubernetes) reportRelist(e, previous *auditEvent) {
	if e.program() == "kwok" && e.Verb == "watch" {
		k.Logf("KWOK has renewed a watch:\n%v\n%v", previous, e)
		return
	}
	k.Errorf("%s has listed objects again:\n%v\n%v", e.UserAgent, previous, e)
}

// printWatchErrors prints the last errors of watches in the log of each program.
func (k *kubernetes) printWatchErrors() {
	logs, err := filepath.Glob(filepath.Join(k.dir, "*.log"))
	harness.Must(k, err)
	for _, log := range logs {
		lines := slices.DeleteFunc(k.completeLines(log), func(line string) bool { return !watchErrors.MatchString(line) })
		k.Logf("%d errors of watches in %s\n%s", len(lines), log, strings.Join(lines[max(0, len(lines)-30):], "\n"))
	}
}

// completeLines returns the lines of a file, except for one that is still being written.
func (k *kubernetes) completeLines(file string) []string {
	text, err := os.ReadFile(file)
	harness.Must(k, err)
	lines := strings.Split(string(text), "\n")
	return lines[:len(lines)-1]
}

// auditEvent is a line of the audit log: the end of a list, or the start or the end of a watch.
type auditEvent struct {
	Verb, Stage, UserAgent, RequestURI string

	Received       time.Time `json:"requestReceivedTimestamp"`
	StageTimestamp time.Time
	ResponseStatus struct{ Code int }
	url            *url.URL
}

func (k *kubernetes) auditEvents() (events []*auditEvent) {
	for _, line := range k.completeLines(k.auditLog()) {
		e := new(auditEvent)
		err := json.Unmarshal([]byte(line), e)
		if err == nil {
			e.url, err = url.Parse(e.RequestURI)
		}
		if err != nil {
			k.Fatalf("invalid line in the audit log: %v\n%s", err, line)
		}
		events = append(events, e)
	}
	return events
}

func (e *auditEvent) program() string {
	name, _, _ := strings.Cut(e.UserAgent, "/")
	return name
}

// cache identifies the client and the objects that it has requested.
func (e *auditEvent) cache() string {
	query := e.url.Query()
	return fmt.Sprintln(e.UserAgent, e.url.Path, query["labelSelector"], query["fieldSelector"])
}

// fillsCache reports whether the event is a request for all objects of a cache. Lists for a cache name a version,
// unlike those that some controllers send periodically.
func (e *auditEvent) fillsCache() bool {
	query := e.url.Query()
	version := query.Get("resourceVersion")
	if e.Verb == "list" {
		return version != ""
	}
	return e.Stage == "ResponseStarted" && (version == "" || version == "0" || query.Get("sendInitialEvents") == "true")
}

func (e *auditEvent) String() string {
	return fmt.Sprintf("%s %s %s: %s with status %d after %v", e.Received.Local().Format(time.StampMilli),
		e.Verb, e.RequestURI, e.Stage, e.ResponseStatus.Code, e.StageTimestamp.Sub(e.Received).Round(time.Millisecond))
}
