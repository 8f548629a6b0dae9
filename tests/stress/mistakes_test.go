//go:build long && linux

package stress

import (
	"fmt"
	"slices"
	"strings"

	clientv3 "go.etcd.io/etcd/client/v3"

	"pontoon/tests/internal/apps"
	"pontoon/tests/internal/harness"
)

// The operator's folders are next to those of the applications, so an undo that selects too much changes their keys.
// The applications detect that, and also a change that one of their caches misses.
const (
	routesFolder   = apps.Prefix + "routes/"
	settingsFolder = apps.Prefix + "settings/"

	routeCount    = 500
	settingCount  = 8
	wrongSettings = 4 // the others must remain untouched
)

func numberedKey(folder string, i int) string { return fmt.Sprintf("%s%03d", folder, i) }

func correctValue(key string) string { return "the value of " + key }

func (s *inUseCluster) createFolder(folder string, keys int) {
	for i := range keys {
		key := numberedKey(folder, i)
		_, err := s.apps.Client.Put(s.T.Context(), key, correctValue(key))
		harness.Must(s.T, err)
	}
}

// undoDeletedFolder deletes a folder, and brings it back after the applications have deleted keys of their own.
func (s *inUseCluster) undoDeletedFolder() {
	announce(s.T, "delete a folder, and undo that")
	s.pontoon("del", "--prefix", routesFolder)
	s.checkFolder(routesFolder, nil)
	s.apps.WaitForProgress()

	s.pontoon("undo", "--prefix", routesFolder, "--yes")
	s.checkFolder(routesFolder, slices.Repeat([]int64{1}, routeCount))
	s.apps.WaitForProgress()
}

// undoWrongSettings overwrites settings between the applications' writes, and runs the commands that the unfiltered
// history offers. There is usually one, but pauses on a busy machine can split the row.
func (s *inUseCluster) undoWrongSettings() {
	announce(s.T, "overwrite settings, and undo that")
	before, err := s.apps.Client.Get(s.T.Context(), settingsFolder)
	harness.Must(s.T, err)
	versions := slices.Repeat([]int64{1}, settingCount)
	for i := range wrongSettings {
		if i == wrongSettings/2 {
			s.apps.WaitForProgress()
		}
		// With the applications' client, the author does not distinguish the mistake from their writes.
		_, err := s.apps.Client.Put(s.T.Context(), numberedKey(settingsFolder, i), "wrong")
		harness.Must(s.T, err)
		versions[i] += 2 // the mistake and its undo
	}

	for _, args := range s.offeredUndos(settingsFolder, before.Header.Revision) {
		s.pontoon(append(args, "--yes")...)
	}
	s.checkFolder(settingsFolder, versions)
	s.apps.WaitForProgress()
}

// offeredUndos returns the commands for the history's rows that name a folder and begin after a revision.
func (s *inUseCluster) offeredUndos(folder string, after int64) (commands [][]string) {
	history := s.pontoon("history", "--limit", "1000")
	for row := range strings.Lines(history) {
		if !strings.Contains(row, folder) {
			continue
		}
		var first int64
		_, err := fmt.Sscanf(row, "%d", &first)
		harness.Must(s.T, err)
		if _, command, ok := strings.Cut(row, "pontoon "); ok && first > after {
			s.T.Log(strings.TrimSpace(row))
			commands = append(commands, strings.Fields(command))
		}
	}
	if len(commands) == 0 {
		s.T.Fatalf("the history offers no undo for %s after revision %d:\n%s", folder, after, history)
	}
	return commands
}

// checkFolder checks that a folder has one key for each of the versions, with that version and the correct value.
func (s *inUseCluster) checkFolder(folder string, versions []int64) {
	resp, err := s.apps.Client.Get(s.T.Context(), folder, clientv3.WithPrefix())
	harness.Must(s.T, err)
	if len(resp.Kvs) != len(versions) {
		s.T.Fatalf("%s has %d keys, want %d", folder, len(resp.Kvs), len(versions))
	}
	for i, got := range resp.Kvs {
		key := numberedKey(folder, i)
		if string(got.Key) != key || string(got.Value) != correctValue(key) || got.Version != versions[i] {
			s.T.Fatalf("the store has %v, want %q at version %d", got, correctValue(key), versions[i])
		}
	}
}

// pontoon runs a command, which must succeed, and returns its standard output.
func (s *inUseCluster) pontoon(args ...string) string {
	var urls []string
	for _, id := range s.IDs() {
		urls = append(urls, s.ClientURL(id))
	}
	env := []string{"PONTOON_ENDPOINTS=" + strings.Join(urls, ",")}
	p := harness.Run(s.T, harness.Command(s.Dir, env, s.Binary, args...))
	if code := p.Wait(); code != 0 {
		s.T.Fatalf("%s: exit code %d\n%s%s", p.Name, code, p.Stdout(), p.Stderr())
	}
	return p.Stdout()
}
