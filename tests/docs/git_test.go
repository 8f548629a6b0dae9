//go:build long

package docs

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"

	"pontoon/tests/internal/harness"
)

// gitSetup makes Git independent of the user's configuration.
const gitSetup = `export GIT_CONFIG_GLOBAL=/dev/null GIT_CONFIG_NOSYSTEM=1 GIT_AUTHOR_NAME=Anna GIT_COMMITTER_NAME=Anna
	export EMAIL=anna@example.com`

// A job is the script of one job in a pipeline, with its variables.
type job struct {
	script string
	env    map[string]string
}

// TestBasicsGitPage follows docs/git.md, and then runs the jobs of each pipeline file in a clone, as a runner would.
func TestBasicsGitPage(t *testing.T) {
	t.Parallel()
	for name, read := range map[string]func(*testing.T) map[string]job{"github": githubJobs, "gitlab": gitlabJobs} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r := newReader(t, "git")
			s := harness.NewCluster(t, 1)
			secret := s.NewSecret()
			s.Start(1)
			r.member = s.Procs[1]
			r.run(gitSetup + " PONTOON_SECRET_FILE=" + secret + " PONTOON_ENDPOINTS=" + r.member.URL)

			r.replace("GUARD", harness.Submatches(`--if-revision (\S+)`, r.follow("git init", "Start the sale"))[0])
			r.replace("REVISION", harness.Submatches(`--change (\d+)`, r.follow("pontoon apply"))[0])
			r.followAll()
			r.checkPipeline(read(t))
		})
	}
}

// checkPipeline deploys a commit, and checks that an urgent fix after the review is neither overwritten nor overlooked.
func (r *reader) checkPipeline(jobs map[string]job) {
	r.run("cd shop-config; echo Sale > config/greeting; git commit -qam Sale; cd ..")
	r.runJob(jobs["drift"], 4)
	r.runJob(jobs["diff"], 0)
	r.run("pontoon put config/greeting Hotfix")
	r.runJob(jobs["apply"], 4)
	r.await("pontoon get config/greeting # → Hotfix")

	if log := r.runJob(jobs["diff"], 0); !readmeMatches(log, "…-Hotfix…+Sale…") {
		r.T.Errorf("the job diff prints %q, want the changed value", log)
	}
	r.runJob(jobs["apply"], 0)
	r.await(`pontoon get config/greeting --json # → …"value":"Sale"…`)
	r.runJob(jobs["drift"], 0)
	r.runJob(jobs["diff"], 0) // a commit that changes no key
	r.runJob(jobs["apply"], 0)

	r.run("pontoon token delete ci-read")
	r.runJob(jobs["diff"], 1)
}

// runJob runs a job in a new clone, checks its exit code, and returns its log. It keeps the job's outputs for the next.
func (r *reader) runJob(j job, wantExit int) string {
	r.T.Helper()
	r.run("rm -rf job; git clone -q shop-config job; touch outputs")
	outputs := filepath.Join(r.dir, "outputs")
	read := strings.TrimSpace(harness.ReadFile(r.T, filepath.Join(r.dir, "read.token")))
	write := strings.TrimSpace(harness.ReadFile(r.T, filepath.Join(r.dir, "write.token")))
	expressions := strings.NewReplacer(
		"${{ secrets.PONTOON_READ_TOKEN }}", read,
		"${{ secrets.PONTOON_WRITE_TOKEN }}", write,
		"${{ needs.diff.outputs.guard }}", r.run("sed -n 's/^guard=//p' outputs | tail -n 1"),
	)

	env := append(strings.Fields(harness.ReadFile(r.T, outputs)), r.env...) // GitLab turns outputs into variables
	env = append(env, "PONTOON_READ_TOKEN="+read, "PONTOON_WRITE_TOKEN="+write, "GITHUB_OUTPUT="+outputs)
	for name, value := range j.env {
		env = append(env, name+"="+expressions.Replace(value))
	}
	env = append(env, "PONTOON_ENDPOINTS="+r.member.URL)
	p := harness.Run(r.T, harness.Command(filepath.Join(r.dir, "job"), env, "bash", "-eo", "pipefail", "-c", j.script))
	p.WantExit(wantExit)
	r.run("cat job/guard.env >> outputs")
	return p.Stdout()
}

func readPipeline(t *testing.T, name string, into any) {
	text, err := os.ReadFile("../../deploy/pipelines/" + name)
	harness.Must(t, err)
	harness.Must(t, yaml.Unmarshal(text, into))
}

func githubJobs(t *testing.T) map[string]job {
	var workflow struct {
		Env  map[string]string
		Jobs map[string]struct {
			Env   map[string]string
			Steps []struct{ Run string }
		}
	}
	readPipeline(t, "github.yml", &workflow)
	jobs := map[string]job{}
	for name, j := range workflow.Jobs {
		j.Env["PONTOON_CA"] = workflow.Env["PONTOON_CA"]
		var script string
		for _, step := range j.Steps {
			script += step.Run + "\n"
		}
		jobs[name] = job{script: script, env: j.Env}
	}
	return jobs
}

func gitlabJobs(t *testing.T) map[string]job {
	var pipeline struct {
		Variables map[string]string
		Jobs      map[string]struct{ Script []string } `yaml:",inline"`
	}
	readPipeline(t, "gitlab.yml", &pipeline)
	jobs := map[string]job{}
	for name, j := range pipeline.Jobs {
		jobs[name] = job{script: strings.Join(j.Script, "\n"), env: pipeline.Variables}
	}
	return jobs
}

// The commands for a promotion copy the keys that were reviewed.
func TestPromotion(t *testing.T) {
	t.Parallel()
	r := newReader(t, "reference/deploys")
	r.member.Put("staging/db.yaml", "pool: 10\n")
	review, deploy, _ := strings.Cut(r.take("--from-prefix"), "\n")
	guard := harness.Submatches(`--if-revision (\S+)`, r.run(review))[0]
	r.run(strings.Replace(deploy, "GUARD", guard, 1))
	r.member.Get("prod/db.yaml", "pool: 10\n")
}
