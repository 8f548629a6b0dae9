package etcdapi

import (
	"bufio"
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// TestRecorded replays requests that clients have sent to etcd by JSON, and compares the responses with those that the
// clients expect. The recordings describe their format.
func TestRecorded(t *testing.T) {
	files, err := filepath.Glob("testdata/*.txt")
	if err != nil || len(files) == 0 {
		t.Fatal("no recordings", err)
	}
	for _, file := range files {
		t.Run(strings.TrimSuffix(filepath.Base(file), ".txt"), func(t *testing.T) {
			text, err := os.ReadFile(file)
			if err != nil {
				t.Fatal(err)
			}
			n := serve(t)
			for story := range strings.SplitSeq(string(text), "\n\n") {
				var lines []string
				for line := range strings.Lines(story) {
					if line[0] != '#' {
						lines = append(lines, strings.TrimSpace(strings.ReplaceAll(b64(headers(line)), `"URL"`, `"`+n.url+`"`)))
					}
				}
				if len(lines) > 0 {
					n.replay(t, lines[0], lines[1:])
				}
			}
		})
	}
}

// headers expands @N.
func headers(line string) string {
	line = strings.ReplaceAll(line, "@0", `{"cluster_id":"7","member_id":"1","raft_term":"3"}`)
	long := `{"cluster_id":"7","member_id":"1","revision":"$1","raft_term":"3"}`
	return regexp.MustCompile(`@(\d+)`).ReplaceAllString(line, long)
}

// replay sends a request and checks the response. For a watch, it checks the first messages.
func (n *testNode) replay(t *testing.T, request string, want []string) {
	t.Helper()
	method, rest, _ := strings.Cut(request, " ")
	path, body, _ := strings.Cut(rest, " ")
	conn, err := net.Dial("tcp", strings.TrimPrefix(n.url, "http://"))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	watch := method == "WATCH"
	if watch {
		method = http.MethodPost
	}
	fmt.Fprintf(conn, "%s %s HTTP/1.1\r\nHost: %s\r\nContent-Length: %d\r\n\r\n%s",
		method, path, conn.RemoteAddr(), len(body), body)
	r := bufio.NewReader(conn)
	if !watch {
		resp, err := http.ReadResponse(r, nil)
		if err != nil {
			t.Fatal(err)
		}
		defer resp.Body.Close()
		text, err := io.ReadAll(resp.Body)
		if got := fmt.Sprint(resp.StatusCode, " ", compact(text)); err != nil || got != want[0] {
			t.Errorf("%s\n got %s\nwant %s %v", request, got, want[0], err)
		}
		return
	}
	for line := "-"; line != "\r\n"; {
		if line, err = r.ReadString('\n'); err != nil {
			t.Fatal(err)
		}
	}
	for _, w := range want {
		size := 0
		if _, err := fmt.Fscanf(r, "%x\r\n", &size); err != nil {
			t.Fatal(err)
		}
		chunk := make([]byte, size+len("\r\n"))
		if _, err := io.ReadFull(r, chunk); err != nil {
			t.Fatal(err)
		}
		if got := compact(chunk); got != w {
			t.Errorf("%s\n got %s\nwant %s", request, got, w)
		}
	}
}

// compact removes the spaces, which protojson inserts at random.
func compact(text []byte) string {
	var out bytes.Buffer
	if err := json.Compact(&out, text); err != nil {
		return fmt.Sprintf("%s: %v", text, err)
	}
	return out.String()
}
