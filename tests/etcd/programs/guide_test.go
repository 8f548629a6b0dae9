package programs

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"pontoon/pontoontest"
	"pontoon/tests/internal/harness"
)

// These tests run programs with the tokens and the settings in docs/etcd-programs.md. TestPatroni does so, too.

// followGuide runs the commands in the guide's section about a program, and returns the program's settings. changes
// are pairs of a text on the page and its replacement.
func (c *cluster) followGuide(heading string, changes ...string) (settings string) {
	c.Helper()
	_, section, _ := strings.Cut(harness.ReadFile(c.T, "../../../docs/etcd-programs.md"), "\n## "+heading+"\n")
	section, _, _ = strings.Cut(section, "\n## ")
	changes = append(changes, "/etc/ssl/pontoon-ca.pem", c.ca)
	for i, address := range c.etcd {
		changes = append(changes, fmt.Sprintf("10.0.0.%d:2379", i+1), address)
	}
	section = strings.NewReplacer(changes...).Replace(section)

	blocks := harness.Submatches("(?s)```\\w+\n(.*?)```", section)
	token := strings.TrimSpace(c.shell(blocks[0]))
	for _, commands := range blocks[2:] {
		c.shell(commands)
	}
	return strings.Replace(blocks[1], "TOKEN", token, 1)
}

// shell runs a script whose pontoon commands have all rights, and returns its output.
func (c *cluster) shell(script string) string {
	c.Helper()
	cmd := exec.Command("sh", "-ec", script)
	cmd.Env = append(c.environment(), "PATH="+filepath.Dir(pontoontest.Binary(c)))
	return c.output(cmd)
}

// Traefik reads its routes from keys, and watches them.
func TestTraefik(t *testing.T) {
	traefik := program(t, "traefik", "traefik")
	c := start(t)
	backend := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprint(w, r.URL.Path)
	}))
	defer backend.Close()
	web := pontoontest.FreeAddress(t)
	settings := c.followGuide("Traefik", "http://10.0.0.4:8080", backend.URL)
	settings += fmt.Sprintf("  providersThrottleDuration: 10ms\nentryPoints: {web: {address: %q}}\n", web)
	settings += "global: {checkNewVersion: false}\n"
	c.spawn(exec.Command(traefik, "--configfile", c.file("traefik.yml", settings)))

	isRouted := func(path string) bool {
		code, body := c.get("http://" + web + path)
		return code == http.StatusOK && body == path
	}
	c.waitFor("the guide's route", func() bool { return isRouted("/shop") })
	c.checkChanges(func(n int) {
		c.pontoon("put", "traefik/http/routers/shop/rule", fmt.Sprintf("Path(`/%d`)", n))
	}, func(n int) bool { return isRouted(fmt.Sprint("/", n)) })
}

// CoreDNS reads a name's key when it is queried.
func TestCoreDNS(t *testing.T) {
	coredns := program(t, "coredns", "coredns")
	c := start(t)
	// FreeAddress holds the UDP port on 127.0.0.1, so CoreDNS uses another loopback address.
	_, port, _ := net.SplitHostPort(pontoontest.FreeAddress(t))
	settings := c.followGuide("CoreDNS", "shop.internal {", "shop.internal:"+port+" {\n    bind 127.0.0.2")
	c.spawn(exec.Command(coredns, "-conf", c.file("Corefile", settings)))

	dns := net.Resolver{PreferGo: true, Dial: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return (&net.Dialer{}).DialContext(ctx, "udp", "127.0.0.2:"+port)
	}}
	resolvesTo := func(address string) bool {
		found, err := dns.LookupHost(t.Context(), "web.shop.internal.")
		return err == nil && len(found) == 1 && found[0] == address
	}
	c.waitFor("the guide's address", func() bool { return resolvesTo("10.0.0.4") })
	c.checkChanges(func(n int) {
		c.pontoon("put", "/skydns/internal/shop/web/a", fmt.Sprintf(`{"host":"10.0.1.%d"}`, n))
	}, func(n int) bool { return resolvesTo(fmt.Sprint("10.0.1.", n)) })
}

// Vault stores its secrets while members fail. After an undo and a step-down, it serves the earlier value.
func TestVault(t *testing.T) {
	binary := program(t, "vault", "vault")
	c := start(t)
	address, clusterAddress := pontoontest.FreeAddress(t), pontoontest.FreeAddress(t)
	settings := c.followGuide("Vault") + fmt.Sprintf(`
		listener "tcp" {
			address         = %[1]q
			cluster_address = %[2]q
			tls_disable     = true
		}
		api_addr      = "http://%[1]s"
		cluster_addr  = "https://%[2]s"
		disable_mlock = true`, address, clusterAddress)
	c.spawn(exec.Command(binary, "server", "-config", c.file("vault.hcl", settings)))

	t.Setenv("VAULT_ADDR", "http://"+address)
	vault := func(args string) string { return c.retry(exec.Command(binary, strings.Fields(args)...)) }
	created := vault("operator init -key-shares=1 -key-threshold=1")
	t.Setenv("VAULT_TOKEN", harness.Submatches(`Root Token: (\S+)`, created)[0])
	vault("operator unseal " + harness.Submatches(`Unseal Key 1: (\S+)`, created)[0])
	vault("secrets enable kv")
	password := func() string { return vault("read -field=password kv/shop") }
	c.checkChanges(func(n int) {
		vault(fmt.Sprint("write kv/shop password=", n))
	}, func(n int) bool { return password() == fmt.Sprint(n) })

	vault("write kv/shop password=right")
	vault("write kv/shop password=wrong")
	key := harness.Submatches(`(?m)^(.*/shop)$`, c.pontoon("ls", "/vault/logical/"))[0]
	c.pontoon("undo", key, "--yes")
	vault("operator step-down")
	c.waitFor("the earlier password", func() bool { return password() == "right" })
}

// SeaweedFS' filer stores the names of its files while members fail.
func TestSeaweedFS(t *testing.T) {
	weed := program(t, "weed", "seaweedfs")
	c := start(t)
	c.file("filer.toml", c.followGuide("SeaweedFS"))
	args := []string{"server", "-filer", "-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-master.volumeSizeLimitMB=8"}
	ports := map[string]string{}
	for _, name := range strings.Fields("master.port volume.port filer.port") {
		for _, flag := range []string{name, name + ".grpc"} {
			ports[flag] = harness.FreePort(t)
			args = append(args, "-"+flag+"="+ports[flag])
		}
	}
	cmd := exec.Command(weed, append(args, "-dir="+t.TempDir())...)
	cmd.Dir = c.dir // it has filer.toml
	cmd.Env = append(os.Environ(), "HOME="+c.dir)
	c.spawn(cmd)

	filer := "http://127.0.0.1:" + ports["filer.port"]
	c.waitFor("the filer, which needs the first member to start", func() bool {
		code, _ := c.get(filer)
		return code == http.StatusOK
	})
	url := func(n int) string { return fmt.Sprint(filer, "/photos/", n) }
	c.checkChanges(func(n int) {
		c.retry(exec.Command("curl", "-fsS", "--noproxy", "*", "-T", c.file("photo", fmt.Sprint("photo ", n)), url(n)))
	}, func(n int) bool {
		code, body := c.get(url(n))
		return code == http.StatusOK && body == fmt.Sprint("photo ", n)
	})
	if keys := c.pontoon("ls", "seaweedfs/"); !strings.Contains(keys, "photos") {
		t.Errorf("the filer's keys are %q, want some for the photos", keys)
	}
}
