//go:build long && unix

package process

import (
	"crypto/tls"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"pontoon/internal/base/secret"
	"pontoon/tests/internal/harness"
)

const bucketHost = "my-backups.s3.example.com"

// startPrivateS3 starts an S3 server with a certificate from a private authority. It returns the address, and the file
// with the authority.
func startPrivateS3(t *testing.T) (address, caFile string) {
	ca, err := secret.New().CA()
	harness.Must(t, err)
	pair, err := ca.Issue(secret.MemberURI("s3", 1), []string{"127.0.0.1", bucketHost}, time.Now())
	harness.Must(t, err)
	certificate, key, _ := strings.Cut(string(pair), "-----END CERTIFICATE-----\n")
	dir := t.TempDir()
	harness.WriteFile(t, dir, "public.crt", certificate+"-----END CERTIFICATE-----\n")
	harness.WriteFile(t, dir, "private.key", key)

	address = "127.0.0.1:" + harness.FreePort(t)
	server := harness.SpawnMinio(t, address, "--certs-dir", dir)
	server.URL = "https://" + address
	server.HTTP = harness.TLSClient(&tls.Config{InsecureSkipVerify: true})
	server.WaitForStatus(http.StatusOK, http.MethodGet, harness.MinioReady, "")
	return address, harness.WriteFile(t, t.TempDir(), "ca.pem", string(ca.PEM()))
}

// startTunnel returns the URL of a proxy that connects bucketHost, and no other host, to address. It replaces DNS.
func startTunnel(t *testing.T, address string) string {
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Host != bucketHost+":443" {
			http.NotFound(w, r)
			return
		}
		server, err := net.Dial("tcp", address)
		if err != nil {
			http.Error(w, err.Error(), http.StatusBadGateway)
			return
		}
		defer server.Close()
		client, _, err := http.NewResponseController(w).Hijack()
		if err != nil {
			t.Error(err)
			return
		}
		defer client.Close()
		io.WriteString(client, "HTTP/1.1 200 OK\r\n\r\n")
		go io.Copy(client, server)
		io.Copy(server, client)
	}))
	t.Cleanup(proxy.Close)
	return proxy.URL
}

// A member writes signed backups to a virtual-hosted bucket with a private authority. Errors say which setting is
// wrong.
func TestPrivateBucket(t *testing.T) {
	t.Parallel()
	address, caFile := startPrivateS3(t)
	hosted := []string{"AWS_ENDPOINT_URL=https://s3.example.com", "AWS_S3_FORCE_PATH_STYLE=false",
		"HTTPS_PROXY=" + startTunnel(t, address), "NO_PROXY=127.0.0.1"}
	env := []string{"AWS_ENDPOINT_URL=https://" + address, "AWS_CA_BUNDLE=" + caFile, "HOME=" + t.TempDir(),
		"AWS_ACCESS_KEY_ID=my-access-key", "AWS_SECRET_ACCESS_KEY=my-secret-key"}

	s := harness.NewCluster(t, 1, "--backup-dir=s3://my-backups/p", "--backup-every=1s")
	secretFile := s.NewSecret()
	s.SetClient(harness.WithToken(s.HTTP, s.RootToken(secretFile)))
	s.Env = slices.Concat(env, hosted)
	s.Start(1)
	s.Procs[1].Put("k", "v")
	s.Procs[1].WaitForLog("backup written")

	pontoon := func(want string, changes []string, args ...string) {
		t.Helper()
		all := slices.Concat(env, changes, []string{"PONTOON_SECRET_FILE=" + secretFile, "PONTOON_ENDPOINTS=" + s.ClientURL(1)})
		out, err := harness.Command(s.Dir, all, s.Binary, args...).CombinedOutput()
		if !strings.Contains(string(out), want) || (err == nil) != strings.Contains(string(out), "key at revision") {
			t.Errorf("%s with %s: %v: %s\nwant %q", args, changes, err, out, want)
		}
	}
	const planted = "s3://my-backups/p/pontoon-backup-00009999-20000101T000000Z-revision-2-keys-1-hmac-" +
		"00000000000000000000000000000000-0000000000000abc-1.ndjson"
	noKeys := []string{"AWS_ACCESS_KEY_ID=", "AWS_SECRET_ACCESS_KEY="}
	for _, c := range []struct {
		changes []string
		want    string
	}{
		{nil, "complete: 1 key "},
		{hosted, "complete: 1 key "},
		{[]string{"AWS_S3_FORCE_PATH_STYLE=maybe"}, "must be true or false"},
		{[]string{"AWS_CA_BUNDLE="}, "set AWS_CA_BUNDLE"},
		{[]string{"AWS_CA_BUNDLE=" + os.DevNull}, "CA bundle"},
		{[]string{"AWS_SECRET_ACCESS_KEY=wrong"}, "with the credentials from AWS_ACCESS_KEY_ID"},
		{[]string{"AWS_SECRET_ACCESS_KEY="}, "only one of the two keys"},
		{append(noKeys, "AWS_WEB_IDENTITY_TOKEN_FILE=missing"), "the web identity in AWS_WEB_IDENTITY_TOKEN_FILE"},
		{append(noKeys, "AWS_WEB_IDENTITY_TOKEN_FILE="+caFile, "AWS_ENDPOINT_URL_STS=http://127.0.0.1:1"), "127.0.0.1:1"},
	} {
		pontoon(c.want, c.changes, "verify", "s3://my-backups/p")
	}

	pontoon("1 key at revision", nil, "backup", planted)
	pontoon("skipped a backup: "+planted+" is not authenticated", nil, "verify", "s3://my-backups/p", "--cluster", "abc")
}
