//go:build long && linux

package docs

import (
	"os"
	"strings"
	"testing"

	"pontoon/tests/internal/harness"
)

const deletedFiles = "Recover from deleted files"

// Members report deleted files and keep serving, and the documented steps bring their data back.
func TestDeletedFiles(t *testing.T) {
	t.Parallel()
	for _, row := range []struct {
		name    string
		members []int
		path    string
	}{
		{"the log of one member", []int{2}, "var/lib/pontoon/wal"},
		{"the starts file of one member", []int{2}, "var/lib/pontoon/starts"},
		{"the files of all members", []int{1, 2, 3}, "var/lib/pontoon"},
	} {
		t.Run(row.name, func(t *testing.T) {
			t.Parallel()
			s := newMachines(t, 3)
			s.run("go build", "cat > pontoon.env")
			s.do("echo PONTOON_SNAPSHOT_ENTRIES=10 >> pontoon.env")
			s.replace(1, 2, 3)
			s.awaitHealthy(s.block("pontoon status"))
			s.run("token create web")

			for _, id := range row.members {
				harness.Must(t, os.RemoveAll(s.path(id, row.path)))
			}
			s.do("for i in $(seq 20); do pontoon put web/last $i; done") // a snapshot is due
			for _, id := range row.members {
				s.Procs[id].WaitForLog("a file that the next start needs was deleted")
				if n := s.Procs[id].Metric("pontoon_failing_tasks"); n < 1 {
					t.Errorf("member %d has %v failing tasks, want at least 1", id, n)
				}
			}
			s.do(`pontoon status || true # → Impaired…do not restart…run pontoon backup FILE now…"` + deletedFiles + `"…`)

			steps := s.section("reference/data-directory", deletedFiles)
			s.do(steps[0] + "# → …complete: …")
			s.do("pontoon put web/last 21")
			s.do(steps[0])
			stop, start, _ := strings.Cut(steps[1], "systemctl start")
			for _, id := range row.members {
				s.runOn(id, "mkdir -p /var/lib/pontoon\n"+stop) // as systemd does
			}
			for _, id := range row.members {
				s.runOn(id, "systemctl start"+start)
			}
			s.WaitReady(row.members...)
			if len(row.members) == 3 {
				s.do(steps[2])
			}
			s.awaitHealthy("pontoon status")
			s.do(`curl --cacert ca.pem -H "Authorization: Bearer $(cat web.token)" https://10.0.0.2:9121/web/last # → 21`)
		})
	}
}

// The documented commands clear the report about permissions, and the member can then restart.
func TestRepairDataDirectory(t *testing.T) {
	t.Parallel()
	s := newMachines(t, 3)
	s.run("go build", "cat > pontoon.env")
	s.replace(1, 2, 3)
	s.awaitHealthy(s.block("pontoon status"))

	const heading = "Repair the data directory"
	s.runOn(2, "chmod -R 777 /var/lib/pontoon")
	s.Procs[2].WaitForLog("the data directory has become unusable")
	s.do(`pontoon status || true # → Impaired…every user of this machine…"` + heading + `"…`)
	s.runOn(2, s.section("reference/data-directory", heading)[0])
	s.awaitHealthy("pontoon status")
	s.runOn(2, "systemctl restart pontoon")
	s.awaitHealthy("pontoon status")
}
