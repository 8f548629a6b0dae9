//go:build long && linux

package docs

import (
	"flag"
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"pontoon/internal/testing/effort"
	"pontoon/internal/testing/poll"
	"pontoon/tests/internal/harness"
)

var (
	dockerGoImage   = flag.String("docker.go", "", "the Go `image` with which TestDocker builds Pontoon's")
	dockerEtcdImage = flag.String("docker.etcd", "", "etcd's `image` for TestDocker")
)

// TestDocker runs the commands in docs/reference/docker.md in a real engine, and checks the data after each step.
func TestDocker(t *testing.T) {
	if *dockerGoImage == "" || *dockerEtcdImage == "" {
		effort.Elsewhere(t, "make docker, which needs a Docker engine")
	}
	e := newEngine(t)
	e.follow("Run Pontoon in Docker")
	e.do(e.blocks("Replace etcd's image in tests")[0])
	for _, procedure := range []struct {
		name   string
		follow func()
	}{
		{"one container", e.runOneContainer},
		{"the command etcd", e.runAsEtcd},
		{"three members", e.runThreeMembers},
		{"image for tests", func() { e.follow("Replace etcd's image in tests") }},
		{"Compose file", e.swapInComposeFile},
	} {
		t.Run(procedure.name, func(t *testing.T) {
			e.openShell(t)
			procedure.follow()
		})
	}
}

// engine is a user's shell with Docker. The name of everything that the test creates starts with prefix.
type engine struct {
	*docShell
	prefix string
	source string            // the root of the repository
	dir    string            // the shell's working directory
	names  *strings.Replacer // replaces the names and ports on the page with the test's own
}

func newEngine(t *testing.T) *engine {
	for _, program := range []string{"docker", "etcdctl", "curl"} {
		_, err := exec.LookPath(program)
		harness.Must(t, err)
	}
	source, err := filepath.Abs("../..")
	harness.Must(t, err)
	e := &engine{prefix: fmt.Sprint("pontoon-test-", time.Now().UnixNano()), source: source}
	names := []string{
		"localhost/pontoon", "localhost/" + e.prefix,
		"my-pontoon", e.prefix + "-one",
		"my-etcd", e.prefix + "-etcd",
		"-f deploy/Dockerfile .", fmt.Sprintf("-f '%s/deploy/Dockerfile' --build-arg GO_IMAGE '%[1]s'", source),
		"context: ..", fmt.Sprintf("args: [GO_IMAGE], context: '%s'", source),
		harness.Submatches(`(?m)^FROM (.*)$`, harness.ReadFile(t, "../../docs/reference/docker.md"))[0], *dockerEtcdImage,
		"--endpoints 127.0.0.1:2379 --timeout", "--endpoints 127.0.0.1:2379 --timeout", // inside a container
		`--endpoints, "127.0.0.1:9121"`, `--endpoints, "127.0.0.1:9121"`, // likewise
	}
	for _, port := range strings.Fields("9121 2379 12380 12381 22380 22381 32380 32381") {
		names = append(names, "127.0.0.1:"+port, "127.0.0.1:"+harness.FreePort(t))
	}
	e.names = strings.NewReplacer(names...)
	t.Cleanup(func() { e.removeAll(t) })
	e.openShell(t)
	return e
}

// openShell starts a shell in an empty directory, with a Compose project of its own.
func (e *engine) openShell(t *testing.T) {
	e.dir = t.TempDir()
	e.docShell = newDocShell(t, e.dir)
	e.timeout = 20 * time.Minute // for a build
	e.run(fmt.Sprintf("set -e; export GO_IMAGE='%s' COMPOSE_PROJECT_NAME=%s-$$", *dockerGoImage, e.prefix))
}

// removeAll removes the containers, networks, volumes and images whose names contain the prefix.
func (e *engine) removeAll(t *testing.T) {
	for _, kind := range []struct{ list, remove string }{
		{"container ls --all --format {{.Names}}", "container rm --force --volumes"},
		{"network ls --format {{.Name}}", "network rm"},
		{"volume ls --format {{.Name}}", "volume rm"},
		{"image ls --format {{.Repository}}", "image rm"},
	} {
		for name := range strings.FieldsSeq(harness.RunTool(t, "docker", strings.Fields(kind.list)...)) {
			if strings.Contains(name, e.prefix) {
				harness.RunTool(t, "docker", append(strings.Fields(kind.remove), name)...)
			}
		}
	}
}

// do runs commands with the test's names, and checks their output. If a command fails, the shell and the test end.
func (e *engine) do(commands string) string {
	e.T.Helper()
	// docker would read the shell's input, and "set -e" ignores a failure in the middle of an && list.
	output := e.run("{ " + e.names.Replace(commands) + "\n} < /dev/null; [ $? = 0 ]")
	want := harness.Submatches(`(?m)# → (.*)$`, commands)
	if want != nil && !readmeMatches(output, strings.Join(want, "\n")) {
		e.T.Fatalf("%s\nprints %q", commands, output)
	}
	return output
}

// blocks returns the shell blocks under a heading of the page.
func (e *engine) blocks(heading string) (texts []string) {
	for _, b := range readmeBlocks(e.T, sectionText(e.T, "reference/docker", heading)) {
		texts = append(texts, b.text)
	}
	return texts
}

func (e *engine) follow(heading string) {
	e.T.Helper()
	for _, text := range e.blocks(heading) {
		e.do(text)
	}
}

func (e *engine) runOneContainer() {
	const heading = "Run one container"
	e.follow(heading)
	e.do("echo lost | docker exec my-pontoon pontoon put greeting || true # → …standard input is empty…")

	e.do("docker rm -f my-pontoon")
	e.do(e.blocks(heading)[0])
	e.do("docker exec my-pontoon pontoon get greeting --timeout 1m # → hello")
	e.do("docker rm -f my-pontoon")

	e.do("docker run -d --init --name my-pontoon -v my-pontoon:/data localhost/pontoon")
	poll.Until(e.T, "the warning about published ports", func() bool {
		return strings.Contains(e.do("docker logs my-pontoon"), "PONTOON_INSECURE=true")
	})
	e.do(`docker run --rm --tmpfs /data:mode=755 localhost/pontoon || true # → …permission denied…user 65532…`)
}

// With the command etcd, Pontoon's image keeps the data on its volume.
func (e *engine) runAsEtcd() {
	const start = "docker run -d --name my-etcd -v my-etcd:/data localhost/pontoon etcd"
	e.do(start)
	e.do("docker exec my-etcd pontoon put color blue --endpoints localhost:2379 --timeout 1m")
	e.do("docker rm -f my-etcd")
	e.do(start)
	e.do("docker exec my-etcd pontoon get color --endpoints localhost:2379 --timeout 1m # → blue")
	e.do("docker rm -f my-etcd")
}

func (e *engine) runThreeMembers() {
	const heading = "Run three members"
	e.do("mkdir deploy")
	harness.WriteFile(e.T, e.dir, "deploy/compose.yaml", e.names.Replace(harness.ReadFile(e.T, "../../deploy/compose.yaml")))
	e.follow(heading)
	e.do("curl -L -H 'Accept: text/html' http://127.0.0.1:12380/ # → …<title>…")
	e.do("etcdctl --endpoints 127.0.0.1:12381 endpoint health --cluster") // uses the advertised URLs

	e.do("docker compose -f deploy/compose.yaml down")
	e.do(e.blocks(heading)[0])
	e.do("curl http://127.0.0.1:32380/my-key # → hello")
}

// composeFile is a user's file. Its arguments are the image, etcd's data directory, and the mount.
const composeFile = `
services:
  etcd:
    image: %s
    command: /usr/local/bin/etcd --name etcd --data-dir %s --initial-advertise-peer-urls http://etcd:2380 --cors *
    environment:
      ETCD_LISTEN_PEER_URLS: http://0.0.0.0:2380
      ETCD_LISTEN_CLIENT_URLS: http://0.0.0.0:2379
      ETCD_ADVERTISE_CLIENT_URLS: http://etcd:2379
    volumes: ["%s"]
volumes: {data: {}}
`

// swapInComposeFile starts with a volume at the wrong path, which must stop the swap.
func (e *engine) swapInComposeFile() {
	const (
		pontoonImage = "localhost/pontoon-as-etcd"
		etcdctl      = "docker compose exec etcd etcdctl --dial-timeout 1m --command-timeout 1m "
	)
	configure := func(image, dataDir, mount string) {
		harness.WriteFile(e.T, e.dir, "compose.yaml", e.names.Replace(fmt.Sprintf(composeFile, image, dataDir, mount)))
	}
	wantValues := func(values string) {
		e.T.Helper()
		e.do(etcdctl + "get --prefix '' --print-value-only | xargs # → " + values)
	}
	steps := e.blocks("Replace etcd in a Compose file")

	configure(*dockerEtcdImage, "/etcd-data", "data:/unused")
	e.do("docker compose up -d && " + etcdctl + "put a before")
	e.do(steps[0])
	configure(pontoonImage, "/etcd-data", "data:/unused")
	e.do(strings.TrimSpace(steps[1]) + " || echo stopped # → …/etcd-data contains no data from etcd…stopped")
	wantValues("before")

	// The page mounts the copy. Here it goes to a volume, because the test could not delete files that belong to root.
	e.follow("Move the data out of the container")
	e.do("docker compose cp saved-etcd/member etcd:/unused/")
	configure(*dockerEtcdImage, "/etcd-data", "data:/etcd-data")
	e.do("docker compose up -d")
	wantValues("before")

	configure(pontoonImage, "/etcd-data", "data:/etcd-data")
	e.do(steps[1] + "# → …Verdict: the swap can go ahead on this member.…")
	wantValues("before")
	e.do(steps[2] + "# → Healthy…")
	e.do(etcdctl + "put b after")

	steps = e.blocks("Go back to etcd with Compose")
	e.do("token=" + harness.Submatches(`--initial-cluster-token (\S+)`, e.do(steps[0]))[0])
	e.do(steps[1])
	configure(*dockerEtcdImage, "/etcd-data/restored", "data:/etcd-data")
	e.do(steps[2] + "# → …is healthy…")
	wantValues("before after")
}
