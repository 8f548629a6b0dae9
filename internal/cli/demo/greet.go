package demo

import (
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"syscall"

	"pontoon/internal/base/logging"
)

// greet shows what to try, as soon as the cluster accepts writes.
func (s *supervisor) greet() {
	first := local(s.ports.client(s.members[0].id))
	second := local(s.ports.client(s.members[1%len(s.members)].id))
	write := fmt.Sprintf("curl -X PUT -d hello http://%s/my-key", first)
	read := fmt.Sprintf("curl http://%s/my-key", second)
	if _, err := exec.LookPath("curl"); err != nil {
		write = fmt.Sprintf("%s put my-key hello --endpoints %s", programName(), first)
		read = fmt.Sprintf("%s get my-key --endpoints %s", programName(), second)
	}
	end := "stop the members and delete their data"
	if s.Keep != "" {
		end = "stop the members; their data stays in " + s.dir
	}
	running := []string{1: "One member is", 2: "Two members are", 3: "Three members are"}[len(s.members)]
	fmt.Fprintf(s.out, `%s running, with sample data and a counter that increases twice a second.

Console:  %s

Write to one member, read from another, and kill the leader:

  %s
  %s
  %s
%s
Press Ctrl-C to %s.
`, running, s.address(s.console.token), write, read, s.killCommand(), s.undoHint(), end)
	if !s.NoBrowser && hasDesktop() {
		openBrowser(s.address(s.console.newCode()))
	}
}

// undoHint returns a paragraph on how to undo the mistake in the sample data. Data from an earlier run gets no hint,
// because the user may have changed it.
func (s *supervisor) undoHint() string {
	if !s.newData {
		return ""
	}
	const format = `
The folder %[1]s was deleted by mistake. Bring it back in the console (Keys > Recent changes and undo), or run:

  %[2]s undo --prefix %[1]s --endpoints %[3]s
`
	return fmt.Sprintf(format, deletedFolder, programName(), strings.Join(s.ports.clients()[:2], ","))
}

// programName returns the command with which the user runs this binary.
func programName() string {
	if strings.Contains(os.Args[0], "/go-build") { // go run keeps the binary in such a directory
		return "go run ."
	}
	return os.Args[0]
}

// address returns the address of the console. secret is the token or a code.
func (s *supervisor) address(secret string) string {
	return fmt.Sprintf("http://%s/#cluster/%s", local(int(s.ports)), secret)
}

// killCommand returns a command that kills the leader.
func (s *supervisor) killCommand() string {
	for _, m := range s.members {
		if m.id == s.leader {
			return fmt.Sprintf("kill -9 %d", m.process.Pid)
		}
	}
	return ""
}

// hasDesktop reports whether the user can see a browser that this process opens.
func hasDesktop() bool {
	isLocal := logging.Terminal(os.Stdout) && os.Getenv("SSH_CONNECTION") == ""
	hasDisplay := runtime.GOOS == "darwin" || os.Getenv("DISPLAY") != "" || os.Getenv("WAYLAND_DISPLAY") != ""
	return isLocal && hasDisplay
}

// openBrowser does nothing if it fails, because the address is also on the terminal.
func openBrowser(address string) {
	program := "xdg-open"
	if runtime.GOOS == "darwin" {
		program = "open"
	}
	cmd := exec.Command(program, address)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true} // so that the browser stays when the demo ends
	if cmd.Start() == nil {
		go func() { _ = cmd.Wait() }()
	}
}
