// Command etcd accepts etcd's flags and runs Pontoon, for tests that start the program etcd.
package main

import (
	"context"
	"fmt"
	"log"
	"net/url"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"

	"go.etcd.io/etcd/api/v3/version"
)

func main() {
	if len(os.Args) == 2 && strings.HasSuffix(os.Args[1], "-version") {
		fmt.Println("etcd Version:", version.Version)
		return
	}
	self, err := os.Executable()
	if err != nil {
		log.Fatal(err)
	}
	args, err := translate(parse(os.Args[1:]))
	if err != nil {
		log.Fatal(err)
	}
	ended, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM, syscall.SIGINT)
	defer stop()
	member := exec.CommandContext(ended, filepath.Join(filepath.Dir(self), "pontoon"), append(args, "--log-format", "json")...)
	member.Env = []string{} // without PONTOON_ variables
	member.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	member.Stderr = &readiness{}
	if err := member.Run(); ended.Err() == nil {
		log.Fatalf("pontoon exited: %v\n%s", err, member.Stderr)
	}
}

// readiness collects the member's log. When the member serves clients and has a leader, it prints the line that the
// tests wait for.
type readiness struct {
	strings.Builder
	printed bool
}

func (r *readiness) Write(b []byte) (int, error) {
	r.Builder.Write(b)
	if !r.printed && strings.Contains(r.String(), "serves clients") && strings.Contains(r.String(), "leader changed") {
		fmt.Println("ready to serve client requests")
		r.printed = true
	}
	return len(b), nil
}

// parse parses flags of the forms --name=value, --name value and --name.
func parse(args []string) map[string]string {
	flags := map[string]string{}
	for i := 0; i < len(args); i++ {
		name, value, ok := strings.Cut(strings.TrimLeft(args[i], "-"), "=")
		if !ok && i+1 < len(args) && args[i+1][0] != '-' {
			i++
			value = args[i]
		}
		flags[name] = value
	}
	return flags
}

// translate converts etcd's flags to Pontoon's.
func translate(etcd map[string]string) ([]string, error) {
	clients, err := url.Parse(etcd["listen-client-urls"])
	if err != nil {
		return nil, err
	}
	id, cluster := 0, strings.Split(etcd["initial-cluster"], ",")
	for i, member := range cluster {
		name, peer, _ := strings.Cut(member, "=")
		if cluster[i] = peer; name == etcd["name"] {
			id = i + 1
		}
	}
	args := []string{
		"--id", strconv.Itoa(id), "--cluster", strings.Join(cluster, ","),
		"--data-dir", filepath.Join(etcd["data-dir"], "pontoon"),
		"--listen-client", "127.0.0.1:0", "--listen-etcd", clients.Host, "--disk-reserve", "0",
	}
	if cert := etcd["cert-file"]; cert != "" {
		args = append(args, "--cert", cert, "--key", etcd["key-file"], "--ca", etcd["trusted-ca-file"], "--insecure")
	}
	return args, nil
}
