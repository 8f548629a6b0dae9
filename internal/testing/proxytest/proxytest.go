// Package proxytest provides a reverse proxy with the habits of Apache, Traefik, nginx and Caddy: it cleans paths, and it
// can respond in the member's place.
package proxytest

import (
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"path"
	"strings"
	"sync/atomic"
	"testing"
)

// Page is a response of the proxy itself.
type Page struct {
	Status     int
	Type, Body string
}

// Pages are responses that proxies send without asking a member.
var Pages = []Page{
	{http.StatusNotFound, "text/plain; charset=utf-8", "404 page not found\n"}, // Traefik without a backend
	{http.StatusOK, "", ""}, // Caddy, for an unknown host
	{http.StatusOK, "text/html", "<html>Log in</html>\n"},
	{http.StatusOK, "application/json", `{"status":"maintenance"}` + "\n"},
	{http.StatusNoContent, "", ""},
	{http.StatusForbidden, "text/html", "<html>Forbidden</html>\n"},
	{http.StatusNotFound, "application/problem+json", `{"status":404,"code":"no_route"}` + "\n"},
	{http.StatusBadGateway, "", ""},
}

// Proxy is a running proxy. Its methods are safe for concurrent use.
type Proxy struct {
	*httptest.Server
	// Intercepted counts the requests that have received a Page.
	Intercepted atomic.Int64

	t       testing.TB
	backend atomic.Pointer[url.URL]
	page    atomic.Pointer[Page]
}

// New starts a proxy for the member with a URL. It stops at the end of the test.
func New(t testing.TB, member string) *Proxy {
	p := &Proxy{t: t}
	forwarder := &httputil.ReverseProxy{Rewrite: p.rewrite, FlushInterval: -1, ErrorLog: log.New(io.Discard, "", 0)}
	p.Server = httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		page := p.page.Load()
		switch {
		case page != nil:
			p.Intercepted.Add(1)
			page.ServeHTTP(w, r)
		case strings.Contains(strings.ToUpper(r.URL.EscapedPath()), "%2F"), strings.Contains(r.URL.Path, "\x00"):
			http.NotFound(w, r) // as Apache does
		default:
			forwarder.ServeHTTP(w, r)
		}
	}))
	t.Cleanup(func() {
		p.CloseClientConnections() // Close would wait for watches
		p.Close()
	})
	p.Forward(member)
	return p
}

func (p *Page) ServeHTTP(w http.ResponseWriter, _ *http.Request) {
	if p.Type != "" {
		w.Header().Set("Content-Type", p.Type)
	}
	w.WriteHeader(p.Status)
	_, _ = io.WriteString(w, p.Body) // an error means that the client has left
}

func (p *Proxy) rewrite(r *httputil.ProxyRequest) {
	r.SetURL(p.backend.Load())
	r.Out.Host = r.In.Host
	r.Out.URL.RawPath = ""
	r.Out.URL.Path = path.Clean(r.In.URL.Path)
	if strings.HasSuffix(r.In.URL.Path, "/") && r.Out.URL.Path != "/" {
		r.Out.URL.Path += "/"
	}
}

// Forward sends all further requests to the member with a URL, and breaks the current connections.
func (p *Proxy) Forward(member string) {
	backend, err := url.Parse(member)
	if err != nil {
		p.t.Fatal(err)
	}
	p.backend.Store(backend)
	p.CloseClientConnections()
}

// Respond answers all further requests with a page, and breaks the current connections. With nil, the proxy forwards
// requests again.
func (p *Proxy) Respond(page *Page) {
	p.page.Store(page)
	if page != nil {
		p.CloseClientConnections()
	}
}
