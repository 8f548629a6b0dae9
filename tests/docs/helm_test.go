//go:build long && linux

package docs

import (
	"context"
	"flag"
	"fmt"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"pontoon/internal/testing/effort"
	"pontoon/internal/testing/poll"
	"pontoon/pontoontest"
	"pontoon/tests/internal/harness"
)

var (
	helmContext = flag.String("helm.context", "", "run TestHelm in the Kubernetes cluster of this kubectl `context`")
	helmImage   = flag.String("helm.image", "", "the `REPOSITORY:TAG` of Pontoon's image for TestHelm")
)

const helmPage = "reference/helm"

// kubernetesTimeout limits each wait for Kubernetes. It is longer than the timeouts of the guides' commands.
const kubernetesTimeout = 11 * time.Minute

// TestHelm follows the guides' procedures for Kubernetes in a real cluster, while a client writes through the Service.
// The installation always runs; -run can select among the other procedures.
func TestHelm(t *testing.T) {
	if *helmContext == "" || *helmImage == "" {
		effort.Elsewhere(t, "make helm CONTEXT=… IMAGE=…, which needs a Kubernetes cluster")
	}
	r := newRelease(t)
	r.install()
	r.startClient()
	for _, procedure := range []struct {
		name   string
		follow func()
	}{
		{"update", r.update},
		{"lost volume", r.replaceVolume},
		{"recovery", r.recoverMember}, // comes before a change of members, which Helm must still be able to apply
		{"growing", r.grow},
		{"shrinking", r.shrink},
		{"rotation", r.rotateSecret},
		{"leak", r.revokeToken},
		{"restore", r.restore},
	} {
		passed := t.Run(procedure.name, func(t *testing.T) {
			r.T = t
			procedure.follow()
			r.checkData()
		})
		if !passed {
			return
		}
	}
}

// Kubernetes would stop a second member while one is down, so the guides do not update the pods of an impaired cluster.
func TestHelmUpgradeChecksHealth(t *testing.T) {
	t.Parallel()
	withoutPods := []string{"Deploy with Helm", "Correct a failed installation", "Recover in Kubernetes", "Restore in Kubernetes"}
	const stubs = `kubectl() { :; }; age-keygen() { :; }; helm() { echo "helm $1"; }; pontoon() { return $verdict; }` + "\n"
	pages := manualPages(t)
	checked := 0
	for _, page := range pages {
		for section := range strings.SplitSeq(harness.ReadFile(t, page), "\n##") {
			heading, _, _ := strings.Cut(strings.TrimLeft(section, "# "), "\n")
			for _, block := range harness.Submatches("(?s)```sh\n(.*?)```", section) {
				if !strings.Contains(block, "helm upgrade") || slices.Contains(withoutPods, heading) {
					continue
				}
				checked++
				for verdict, want := range map[string]string{"0": "helm upgrade\n", "3": ""} {
					p := harness.Run(t, harness.Command(t.TempDir(), []string{"verdict=" + verdict}, "bash", "-c", stubs+block))
					p.Wait()
					if p.Stdout() != want {
						t.Errorf("if pontoon status exits with %s, %q runs %q, want %q", verdict, heading, p.Stdout(), want)
					}
				}
			}
		}
	}
	if checked < 2 {
		t.Errorf("found %d procedures with helm upgrade, want at least 2", checked)
	}
}

// release is an installation of the chart in a namespace of its own, and the operator's shell.
type release struct {
	*docShell
	dir       string // the shell's working directory
	namespace string

	credentials atomic.Pointer[clientCredentials]
	// The client's goroutine owns these fields while it is running.
	attempts     int
	acknowledged []string // keys
}

// clientCredentials are the files that the operator has given to the client.
type clientCredentials struct{ ca, token string }

// newRelease creates the namespace, and a shell in a directory that looks like a clone of the repository.
func newRelease(t *testing.T) *release {
	for _, program := range []string{"kubectl", "helm"} {
		_, err := exec.LookPath(program)
		harness.Must(t, err)
	}
	r := &release{dir: t.TempDir(), namespace: fmt.Sprint("pontoon-test-", time.Now().UnixNano())}
	r.docShell = newDocShell(t, r.dir)
	r.timeout = kubernetesTimeout
	deploy, err := filepath.Abs("../../deploy")
	harness.Must(t, err)
	r.do(fmt.Sprintf(`set -e
		ln -s '%[1]s' deploy
		kubectl() { command kubectl --context '%[2]s' --namespace %[3]s "$@"; }
		helm() { command helm --kube-context '%[2]s' --namespace %[3]s "$@"; }
		docker() { shift 3; '%[4]s' "$@"; } # docker run --rm IMAGE ARGUMENT...
		kubectl create namespace %[3]s`, deploy, *helmContext, r.namespace, pontoontest.Binary(t)))
	t.Cleanup(func() { r.deleteNamespace(t) })
	return r
}

// kubectl returns a command that does not depend on the operator's shell.
func (r *release) kubectl(args ...string) *exec.Cmd {
	return exec.Command("kubectl", append([]string{"--context", *helmContext, "--namespace", r.namespace}, args...)...)
}

func (r *release) deleteNamespace(t *testing.T) {
	if t.Failed() {
		for _, args := range []string{"get pods,pvc", "logs -l app.kubernetes.io/name=pontoon --prefix --tail 20"} {
			out, err := r.kubectl(strings.Fields(args)...).CombinedOutput()
			t.Logf("kubectl %s returned %v:\n%s", args, err, out)
		}
	}
	if out, err := r.kubectl("delete", "namespace", r.namespace, "--timeout=5m").CombinedOutput(); err != nil {
		t.Errorf("could not delete the namespace %s: %v: %s", r.namespace, err, out)
	}
}

// do runs commands in the operator's shell, and returns their output. If a command fails, the shell and the test end.
func (r *release) do(commands string) string {
	r.T.Helper()
	// kubectl exec would read the shell's input, and "set -e" ignores a failure in the middle of an && list.
	return r.run("{ " + commands + "\n} < /dev/null; [ $? = 0 ]")
}

// await repeats a command until it succeeds.
func (r *release) await(command string) {
	r.T.Helper()
	poll.Within(r.T, 3*time.Minute, command, func() bool {
		return strings.HasSuffix(r.do(command+" && echo succeeded || sleep 1"), "succeeded")
	})
}

// block returns the first shell block that contains text under the given heading of a page.
func (r *release) block(page, heading, text string) string {
	r.T.Helper()
	for _, b := range readmeBlocks(r.T, sectionText(r.T, page, heading)) {
		if strings.Contains(b.text, text) {
			return b.text
		}
	}
	r.T.Fatalf("no code block under %q in docs/%s.md contains %q", heading, page, text)
	return ""
}

// writeValues writes values.yaml. The pods also fit on a single small node.
func (r *release) writeValues(members int, more string) {
	r.T.Helper()
	colon := strings.LastIndex(*helmImage, ":")
	if colon < 0 {
		r.T.Fatalf("-helm.image must have the form REPOSITORY:TAG, not %s", *helmImage)
	}
	harness.WriteFile(r.T, r.dir, "values.yaml", fmt.Sprintf(`image: {repository: %q, tag: %q}
members: %d
spread: {nodes: preferred}
resources: {requests: {cpu: 100m, memory: 128Mi}}
%s
`, (*helmImage)[:colon], (*helmImage)[colon+1:], members, more))
}

// install first installs the chart with an image that does not exist, and then corrects the installation.
func (r *release) install() {
	const heading = "Deploy with Helm"
	r.do(r.block(helmPage, heading, "kubectl create secret"))
	install := strings.TrimSpace(r.block(helmPage, heading, "helm upgrade"))
	install = strings.Replace(install, "registry.example.com", "registry.invalid", 1)
	r.do(install + " --timeout 10s && exit 1 || true")
	r.await("kubectl get pod pontoon-1 pontoon-2 pontoon-3")

	r.writeValues(3, "")
	r.do(r.block(helmPage, "Correct a failed installation", "helm upgrade"))
	r.do(r.block(helmPage, heading, "pontoon status"))
}

// applySettings applies values.yaml. It passes flags to Helm in place of --wait.
func (r *release) applySettings(flags string) {
	r.T.Helper()
	r.do(strings.Replace(r.block(helmPage, "Change settings with Helm", "helm upgrade"), "--wait", flags, 1))
}

func (r *release) update() {
	r.withoutFailedWrites(func() {
		r.writeValues(3, "podAnnotations: {update: first}")
		r.applySettings("--wait")
		r.do("pontoon status") // must succeed at once, because a deployment script would not retry
	})
}

func (r *release) replaceVolume() {
	r.withoutFailedWrites(func() {
		before := r.do("pontoon members | grep pontoon-3 | cut -d ' ' -f 1")
		r.do(r.block(helmPage, "Replace a volume in Kubernetes", "kubectl delete pvc"))
		r.awaitVoters(3)
		if after := r.do("pontoon members | grep pontoon-3 | cut -d ' ' -f 1"); after == before {
			r.T.Errorf("the member in pod 3 still has the ID %s, want a new one", after)
		}
	})
}

// awaitVoters waits until all pods are ready, and the cluster is healthy and has n members, none of them a learner.
func (r *release) awaitVoters(n int) {
	r.T.Helper()
	r.do("kubectl rollout status statefulset pontoon --timeout=10m")
	r.await(fmt.Sprintf("pontoon status > status && grep '%[1]d of %[1]d members' status && ! grep learner status", n))
}

// recoverMember recovers the member with the newest log, which has all acknowledged writes.
func (r *release) recoverMember() {
	const heading = "Recover in Kubernetes"
	recovery := func(pod int) string {
		return strings.Replace(r.block(helmPage, heading, "keep=1"), "keep=1", fmt.Sprint("keep=", pod), 1)
	}
	stopWriting := r.startWriting()
	defer stopWriting() // writes fail while the members are stopped

	var chosen int
	var newest []int // term and index
	for pod := 1; pod <= 3; pod++ {
		output := r.do(strings.Replace(recovery(pod), "--set", "--set recover.dryRun=true --set", 1))
		position := harness.Submatches(`last (?:term|index) (\d+)`, output)
		last := harness.Decode[[]int](r.T, "["+strings.Join(position, ",")+"]")
		if slices.Compare(last, newest) >= 0 {
			chosen, newest = pod, last
		}
	}
	if output := r.do(recovery(chosen)); !strings.Contains(output, "is now the only member") {
		r.T.Fatalf("the recovery prints %q, want it to say that the member is now the only member", output)
	}
	r.do(r.block(helmPage, heading, "kubectl delete pvc"))
	r.awaitVoters(3)
}

func (r *release) grow() {
	add := r.block("operate", "Add a member", "pontoon members add")
	r.withoutFailedWrites(func() {
		r.writeValues(5, "")
		r.applySettings("")
		for _, pod := range []string{"pontoon-4", "pontoon-5"} {
			// As the guide says, a pod adds itself if its number was a removed member's ID.
			r.do("{ " + strings.Replace(add, "10.0.0.4", pod+".pontoon-members", 1) + "} 2> errors || " +
				"{ cat errors; grep -q 'already exists' errors; }")
			r.do("kubectl wait --for=condition=Ready --timeout=5m pod/" + pod)
		}
		r.awaitVoters(5)
	})
}

func (r *release) shrink() {
	remove := r.block("operate", "Remove a member", "pontoon members remove")
	r.withoutFailedWrites(func() {
		for _, pod := range []string{"pontoon-5", "pontoon-4"} {
			// As the guide says, the command can be refused right after an update.
			r.await("{ " + strings.Replace(remove, "10.0.0.4", pod+".pontoon-members", 1) + "}")
		}
		r.writeValues(3, "")
		r.applySettings("--wait --set membersRemoved=true")
		r.do("kubectl delete pvc data-pontoon-4 data-pontoon-5")
		r.awaitVoters(3)
	})
}

func (r *release) rotateSecret() {
	const heading = "Rotate the secret with Helm"
	oldCA := r.do("cat ca.pem")
	r.do("pontoon token > old.token")
	r.do(r.block(helmPage, heading, "use_secrets"))
	showChanges := "{ " + r.block(helmPage, heading, "kubectl logs") + "}"
	r.withoutFailedWrites(func() {
		for _, step := range []string{"old.secret new.secret", "new.secret old.secret", "use_secrets new.secret &&"} {
			r.do(showChanges + " > seen || true")
			r.do(r.block("reference/tls", "Rotate the secret", step))
			r.await(showChanges + " | grep -vxFf seen | cut -d ' ' -f 1 | sort -u | wc -l | grep -x 3")
			r.giveCredentials()
		}
	})
	if ca := r.do("cat ca.pem"); strings.Contains(ca, oldCA) {
		r.T.Errorf("the final ca.pem still trusts the old secret:\n%s", ca)
	}
	r.checkRejected("old.token")
}

// revokeToken follows the steps for a leak that rotateSecret does not already cover.
func (r *release) revokeToken() {
	r.do("cp web.token old.token")
	r.do(r.block("security", leakedToken, "--new-secret"))
	r.checkRejected("old.token")
	r.giveCredentials()

	differences := sectionText(r.T, helmPage, "Lock out an attacker with Helm")
	r.do(harness.Submatches("`([^`]*pontoon ca issue[^`]*)`", differences)[0])
	r.do("grep 'PRIVATE KEY' web.pem")

	r.do("cp web.token old.token; pontoon token create 'web ' --write ''")
	for _, command := range harness.Submatches("`(kubectl rollout [^`]*)`", differences) {
		r.do(command)
	}
	r.do(r.block("reference/break-in", wideLeak, "pontoon token delete"))
	if remaining := r.do("pontoon token list"); remaining != "" {
		r.T.Errorf("the remaining tokens are %q, want none", remaining)
	}
	r.checkRejected("old.token")
	r.do(r.block(helmPage, "Deploy with Helm", "pontoon status"))
	r.giveCredentials()
}

// checkRejected checks that the cluster rejects the token in a file.
func (r *release) checkRejected(file string) {
	r.T.Helper()
	output := r.do(`pontoon ls web/ --token "$(cat ` + file + `)" || true`)
	if want := "the token is unknown"; !strings.Contains(output, want) {
		r.T.Errorf("a request with the revoked token prints %.200q, want %q", output, want)
	}
}

// restore loads a backup into a new installation, while the client keeps trying to write. The backup is a file, because
// the test has no bucket.
func (r *release) restore() {
	r.do(r.block(helmPage, "Back up from a pod", "pontoon backup"))
	settings := r.block(helmPage, "Store backups off-site with Helm", "helm upgrade")
	r.writeValues(3, harness.Submatches(`(?m)^(awaitRestore: .*)$`, settings)[0])
	r.do(`helm uninstall pontoon --wait --cascade foreground
		kubectl delete pvc --all
		kubectl delete secret pontoon
		touch backup.env`)
	stopWriting := r.startWriting()
	defer stopWriting() // writes fail until the restore has finished

	r.do(r.block(helmPage, "Restore in Kubernetes", "helm upgrade"))
	if _, err := r.asClient("ls", "web/"); !strings.Contains(fmt.Sprint(err), "restore") {
		r.T.Fatalf("before the restore, a list returns %v, want an error that names the restore", err)
	}
	r.do("pontoon restore - < before-upgrade.ndjson")
}

// startClient starts the pod in which the client's commands run. The image has only Pontoon, so an unrelated member
// keeps that pod running.
func (r *release) startClient() {
	r.do("kubectl run client --image " + *helmImage + " && kubectl wait --for=condition=Ready --timeout=5m pod/client")
	r.giveCredentials()
}

// giveCredentials gives the operator's current ca.pem and web.token to the client.
func (r *release) giveCredentials() {
	r.credentials.Store(&clientCredentials{ca: r.do("cat ca.pem"), token: r.do("cat web.token")})
}

// asClient runs a Pontoon command on a new connection to the Service. The command retries for 3 s, which is enough
// for a leader change, but not for a lost quorum.
func (r *release) asClient(args ...string) (string, error) {
	c := r.credentials.Load()
	cmd := r.kubectl(slices.Concat([]string{"exec", "--request-timeout=1m", "-i", "client", "--", "/pontoon"}, args,
		[]string{"--endpoints=https://pontoon:9121", "--ca=/dev/stdin", "--token=" + c.token, "--timeout=3s"})...)
	cmd.Stdin = strings.NewReader(c.ca)
	out, err := cmd.CombinedOutput()
	if err != nil {
		return "", fmt.Errorf("%s: %s: %w: %s", time.Now().Format(time.TimeOnly), args, err, out)
	}
	return string(out), nil
}

// write writes a new key.
func (r *release) write() error {
	r.attempts++
	key := fmt.Sprint("web/", r.attempts)
	_, err := r.asClient("put", key, "hello")
	if err == nil {
		r.acknowledged = append(r.acknowledged, key)
	}
	return err
}

// startWriting starts the client's writes. stop ends them, and returns their errors.
func (r *release) startWriting() (stop func() []error) {
	ctx, cancel := context.WithCancel(r.T.Context())
	result := make(chan []error, 1)
	go func() {
		var failures []error
		for ctx.Err() == nil {
			if err := r.write(); err != nil {
				failures = append(failures, err)
			}
			time.Sleep(250 * time.Millisecond) // limits the load on the API server
		}
		result <- failures
	}()
	return func() []error {
		cancel()
		return <-result
	}
}

// withoutFailedWrites calls f while the client is writing, and checks that all writes succeed.
func (r *release) withoutFailedWrites(f func()) {
	r.T.Helper()
	stop := r.startWriting()
	f()
	if failures := stop(); len(failures) > 0 {
		r.T.Errorf("%d writes failed, want none; the first at %v", len(failures), failures[0])
	}
}

// checkData checks that the client can write, and can read all acknowledged writes.
func (r *release) checkData() {
	r.T.Helper()
	harness.Must(r.T, r.write())
	output, err := r.asClient("ls", "web/")
	harness.Must(r.T, err)
	stored := strings.Fields(output)
	for _, key := range r.acknowledged {
		if !slices.Contains(stored, key) {
			r.T.Fatalf("the key %s is missing, although its write was acknowledged", key)
		}
	}
	r.T.Logf("all %d acknowledged writes are present", len(r.acknowledged))
}
