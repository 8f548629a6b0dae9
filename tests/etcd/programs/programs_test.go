// Package programs runs programs that were written for etcd on a cluster of three members with TLS and tokens, while
// members fail. Programs that are not installed are downloaded from conda-forge with micromamba; if that fails, the
// test is skipped.
package programs

import (
	"bytes"
	"cmp"
	"context"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"pontoon/internal/testing/poll"
	"pontoon/pontoontest"
	"pontoon/tests/etcd/launch"
	"pontoon/tests/internal/harness"
)

// program returns the path of a program, and installs its package from conda-forge if necessary.
func program(t *testing.T, name, pkg string) string {
	t.Helper()
	if path, err := exec.LookPath(name); err == nil {
		return path
	}
	// The tests share the directory with the server, which the command in the parent directory creates and deletes.
	dir := filepath.Join(filepath.Dir(cmp.Or(os.Getenv(pontoontest.BinaryVariable), t.TempDir())), pkg)
	path := filepath.Join(dir, "bin", name)
	if _, err := os.Stat(path); err == nil {
		return path
	}
	install := exec.Command("micromamba", "create", "--yes", "--prefix", dir, "--channel", "conda-forge", pkg)
	if out, err := install.CombinedOutput(); err != nil {
		t.Skipf("%s is not installed, and micromamba could not install %s from conda-forge: %v\n%s", name, pkg, err, out)
	}
	return path
}

// workspace has what all programs of a test share.
type workspace struct {
	*testing.T
	dir         string              // readable by all users
	certificate *launch.Certificate // for members and clients
	ca, pair    string              // its files

	// dial opens the connections of the test's HTTP clients. If it is nil, they use the machine's network.
	dial func(ctx context.Context, network, address string) (net.Conn, error)
}

// newWorkspace creates a directory with a certificate, which is removed at the end unless the test has failed.
func newWorkspace(t *testing.T) *workspace {
	t.Helper()
	dir, err := os.MkdirTemp("", "pontoon-programs-")
	if err == nil {
		err = os.Chmod(dir, 0o755)
	}
	harness.Must(t, err)
	t.Cleanup(func() {
		if t.Failed() {
			t.Log("logs and data are in ", dir)
		} else {
			os.RemoveAll(dir)
		}
	})
	w := &workspace{T: t, dir: dir}
	w.certify()
	return w
}

// cluster is a Pontoon cluster of three members.
type cluster struct {
	*workspace
	secret  string   // file with the cluster's secret
	token   string   // the root token, derived from the secret
	etcd    []string // addresses of the ports for etcd's API
	members []*pontoontest.Member
	start   func(flags ...string) // starts all members, and waits until they are ready
}

// start starts a cluster in a new workspace.
func start(t *testing.T) *cluster {
	t.Helper()
	c := newWorkspace(t).newPontoon()
	c.start()
	return c
}

// newPontoon prepares a cluster. A workspace can have only one.
func (w *workspace) newPontoon() *cluster {
	w.Helper()
	c := &cluster{workspace: w}
	c.secret = c.file("secret", c.pontoon("secret"))
	c.token = strings.TrimSpace(c.pontoon("token", "--secret-file", c.secret))
	p := pontoontest.New(w, pontoontest.WithMembers(3), pontoontest.WithSecretFile(c.secret),
		pontoontest.WithFlags("--cert", c.pair, "--key", c.pair, "--ca", c.ca))
	p.Dir, c.members, c.start = w.dir, p.Members, p.Start
	for _, m := range c.members {
		c.etcd = append(c.etcd, harness.Address(m.EtcdURL))
	}
	return c
}

// startMember restarts a member, and waits until it is ready.
func (c *cluster) startMember(i int, flags ...string) {
	c.members[i].Start(flags...)
	c.members[i].WaitReady()
}

func (c *cluster) killMember(i int) { c.members[i].Kill() }

// replaceMember replaces a member that is down with one that has no data.
func (c *cluster) replaceMember(i int) {
	c.Helper()
	harness.Must(c, os.RemoveAll(c.members[i].DataDir()))
	c.startMember(i, "--replace")
}

// store returns how a client with the rights of a token connects to the cluster.
func (c *cluster) store(token string) store {
	c.Helper()
	pair := filepath.Join(c.TempDir(), token+".pem")
	c.pontoon("ca", "issue", token, pair, "--secret-file", c.secret)
	return store{addrs: c.etcd, ca: c.ca, pair: pair}
}

// leader returns the index of the leader.
func (c *cluster) leader() int {
	c.Helper()
	id, err := strconv.Atoi(strings.Fields(c.pontoon("leader"))[0])
	harness.Must(c, err)
	return id - 1
}

// pontoon runs a command of the program pontoon, and returns its output.
func (c *cluster) pontoon(args ...string) string {
	c.Helper()
	cmd := exec.Command(pontoontest.Binary(c), args...)
	cmd.Env = c.environment()
	return c.output(cmd)
}

// environment returns the variables with which the commands reach the cluster as root.
func (c *cluster) environment() []string {
	var urls []string
	for _, m := range c.members {
		urls = append(urls, m.URL)
	}
	return []string{"PONTOON_ENDPOINTS=" + strings.Join(urls, ","), "PONTOON_CA=" + c.ca, "PONTOON_TOKEN=" + c.token}
}

// output runs a command, and returns its standard output.
func (w *workspace) output(cmd *exec.Cmd) string {
	w.Helper()
	var errs bytes.Buffer
	cmd.Stderr = &errs
	out, err := cmd.Output()
	if err != nil {
		w.Fatalf("the command %v failed: %v\n%s", cmd.Args, err, &errs)
	}
	return string(out)
}

// file writes a file, and returns its path.
func (w *workspace) file(name, text string) string {
	w.Helper()
	name = filepath.Join(w.dir, name)
	harness.Must(w, os.WriteFile(name, []byte(text), 0o600))
	return name
}

// certify creates a certificate that everyone uses. It is its own CA, names the members' address and the token root,
// and belongs to an administrator in Kubernetes.
func (w *workspace) certify() {
	w.Helper()
	template := x509.Certificate{
		Subject: pkix.Name{CommonName: "root", Organization: []string{"system:masters"}},
		URIs:    []*url.URL{{Scheme: "pontoon", Host: "pontoon", Path: "/token/root"}},
	}
	for id := range byte(3) { // the addresses in a harness.NetCluster
		template.IPAddresses = append(template.IPAddresses, net.IPv4(10, 1, 0, id+1), net.IPv4(10, 2, 0, id+1))
	}
	w.certificate = launch.NewCertificate(w.T, w.dir, template)
	w.ca = w.certificate.CA
	w.pair = w.certificate.Pair
}

// spawn starts a program, which runs until the test ends. Its log is a file *.log in the workspace. If the test fails,
// spawn prints the end of the log.
func (w *workspace) spawn(cmd *exec.Cmd) *exec.Cmd {
	w.Helper()
	log, err := os.CreateTemp(w.dir, filepath.Base(cmd.Path)+"-*.log")
	harness.Must(w, err)
	defer log.Close()
	cmd.Stdout, cmd.Stderr = log, log
	if cmd.SysProcAttr == nil {
		cmd.SysProcAttr = &syscall.SysProcAttr{}
	}
	cmd.SysProcAttr.Pdeathsig = syscall.SIGKILL
	harness.Must(w, cmd.Start())
	w.Cleanup(func() {
		end(cmd, syscall.SIGTERM)
		if w.Failed() {
			text, _ := os.ReadFile(log.Name())
			w.Logf("the log of %s ends with:\n%s", cmd.Path, text[max(0, len(text)-4000):])
		}
	})
	return cmd
}

// end sends a signal that ends a program, and waits until it has exited. After 30 seconds, it kills the program.
func end(cmd *exec.Cmd, s syscall.Signal) {
	_ = cmd.Process.Signal(s) // fails if the program has already exited
	defer time.AfterFunc(30*time.Second, func() { _ = cmd.Process.Kill() }).Stop()
	_ = cmd.Wait() // reports the signal
}

// waitFor waits until ok returns true. Some programs need minutes on a busy machine.
func (w *workspace) waitFor(what string, ok func() bool) {
	w.Helper()
	poll.Within(w, 10*time.Minute, what, ok)
}

// retry repeats a command until it succeeds, and returns its standard output.
func (w *workspace) retry(cmd *exec.Cmd) string {
	w.Helper()
	var out []byte
	w.waitFor(cmd.String(), func() bool {
		var errs bytes.Buffer
		var err error
		attempt := exec.Command(cmd.Path, cmd.Args[1:]...)
		attempt.Stderr = &errs
		if out, err = attempt.Output(); err != nil {
			w.Logf("retrying %s: %v: %s", filepath.Base(cmd.Path), err, &errs)
		}
		return err == nil
	})
	return string(out)
}

// checkChanges stops and restarts one member after another. Each time, it makes a change, and checks that the program
// under test notices it. It logs the longest delay.
func (c *cluster) checkChanges(change func(n int), seen func(n int) bool) {
	c.Helper()
	var longest time.Duration
	for n := range 2 * len(c.members) {
		i := n / 2
		if n%2 == 0 {
			c.members[i].Kill()
		} else {
			c.startMember(i)
		}
		change(n)
		start := time.Now()
		c.waitFor(fmt.Sprint("change ", n), func() bool { return seen(n) })
		longest = max(longest, time.Since(start))
	}
	c.Logf("each change arrived after %v at most", longest.Round(time.Millisecond))
}

// get sends a GET request. The code is 0 if there is no response, for example because the server has not started yet.
func (w *workspace) get(url string) (code int, body string) {
	w.Helper()
	client := http.Client{
		Transport: &http.Transport{TLSClientConfig: w.certificate.Config, DialContext: w.dial, DisableKeepAlives: true},
		Timeout:   30 * time.Second,
	}
	resp, err := client.Get(url)
	if err != nil {
		return 0, err.Error()
	}
	defer resp.Body.Close()
	var text bytes.Buffer
	if _, err := text.ReadFrom(resp.Body); err != nil {
		return 0, errors.Join(err, errors.New(url)).Error()
	}
	return resp.StatusCode, text.String()
}
