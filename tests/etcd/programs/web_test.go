package programs

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"os/exec"
	"strings"
	"testing"

	"pontoon/pontoontest"
)

// Traefik reads its routes from keys, and watches them.
func TestTraefik(t *testing.T) {
	traefik := program(t, "traefik", "traefik")
	c := start(t)
	backend := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprint(w, r.URL.Path)
	}))
	defer backend.Close()
	c.pontoon("put", "traefik/http/routers/r/service", "s")
	c.pontoon("put", "traefik/http/services/s/loadBalancer/servers/0/url", backend.URL)
	web := pontoontest.FreeAddress(t)
	c.spawn(exec.Command(traefik, "--entrypoints.web.address="+web, "--providers.providersthrottleduration=10ms",
		"--providers.etcd.endpoints="+strings.Join(c.etcd, ","), "--providers.etcd.tls.ca="+c.ca,
		"--providers.etcd.username=root", "--providers.etcd.password="+c.token))
	c.checkChanges(func(n int) {
		c.pontoon("put", "traefik/http/routers/r/rule", fmt.Sprintf("Path(`/%d`)", n))
	}, func(n int) bool {
		code, body := c.get(fmt.Sprintf("http://%s/%d", web, n))
		return code == http.StatusOK && body == fmt.Sprintf("/%d", n)
	})
}

// CoreDNS reads a name's key when it is queried.
func TestCoreDNS(t *testing.T) {
	coredns := program(t, "coredns", "coredns")
	c := start(t)
	// FreeAddress holds the UDP port on 127.0.0.1, so CoreDNS uses another loopback address.
	_, port, _ := net.SplitHostPort(pontoontest.FreeAddress(t))
	addr := "127.0.0.2:" + port
	c.spawn(exec.Command(coredns, "-conf", c.file("Corefile", fmt.Sprintf(`example.org:%s {
	bind 127.0.0.2
	etcd {
		endpoint https://%s
		credentials root %s
		tls %s
	}
}`, port, strings.Join(c.etcd, " https://"), c.token, c.ca))))
	dns := net.Resolver{PreferGo: true, Dial: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return (&net.Dialer{}).DialContext(ctx, "udp", addr)
	}}
	c.checkChanges(func(n int) {
		c.pontoon("put", "/skydns/org/example/www", fmt.Sprintf(`{"host":"10.0.0.%d"}`, n))
	}, func(n int) bool {
		found, err := dns.LookupHost(t.Context(), "www.example.org.")
		return err == nil && len(found) == 1 && found[0] == fmt.Sprintf("10.0.0.%d", n)
	})
}
