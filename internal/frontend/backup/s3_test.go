package backup

import (
	"crypto/sha256"
	"encoding/pem"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/text/encoding/unicode"
)

const bucketDir = "s3://bucket/daily"

// fakeS3 is a server with one bucket. It has the habits of real servers that matter to backups: it lists objects in
// reverse order, drops the metadata of uploads, denies GetBucketLocation, and fails to delete a missing object. It also
// serves credentials as STS, a container runtime and a machine's metadata service do.
type fakeS3 struct {
	*httptest.Server
	region string // if it is set, requests that are signed for another one are redirected

	mu struct {
		sync.Mutex
		objects  map[string]fakeObject // by name in bucketDir
		requests []string              // method, path and access key
		locked   bool                  // deletions are refused
		loses    int                   // how many bytes of each upload are not stored
	}
}

type fakeObject struct{ content, sum string }

// startFakeS3 starts a server, and sets the variables that select it.
func startFakeS3(t *testing.T, region string) *fakeS3 {
	f := &fakeS3{region: region}
	f.mu.objects = map[string]fakeObject{}
	f.Server = httptest.NewTLSServer(f)
	t.Cleanup(f.Close)
	t.Cleanup(bucketRegions.Clear)
	t.Setenv("AWS_ENDPOINT_URL", f.URL)
	t.Setenv("AWS_ENDPOINT_URL_STS", f.URL) // no request reaches Amazon, even if chooseSTS is wrong
	t.Setenv("AWS_EC2_METADATA_SERVICE_ENDPOINT", f.URL)
	t.Setenv("AWS_ACCESS_KEY_ID", "VARIABLE")
	t.Setenv("AWS_SECRET_ACCESS_KEY", "dummy")
	setFile(t, "AWS_CA_BUNDLE", f.authority())
	return f
}

func (f *fakeS3) authority() string {
	return string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: f.Certificate().Raw}))
}

// setFile sets a variable to the name of a new file.
func setFile(t *testing.T, variable, content string) {
	name := filepath.Join(t.TempDir(), "file")
	must(t, os.WriteFile(name, []byte(content), 0o600))
	t.Setenv(variable, name)
}

var signedBy = regexp.MustCompile(`Credential=(\w+)/\d+/([\w-]+)|$`)

func (f *fakeS3) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	f.mu.Lock()
	defer f.mu.Unlock()
	signature := signedBy.FindStringSubmatch(r.Header.Get("Authorization"))
	key, region := signature[1], signature[2]
	f.mu.requests = append(f.mu.requests, r.Method+" "+r.URL.Path+" "+key)
	refuse := func(status int, code string) {
		w.WriteHeader(status)
		fmt.Fprintf(w, "<Error><Code>%s</Code><Message>%[1]s</Message></Error>", code)
	}

	name, isObject := strings.CutPrefix(r.URL.Path, "/bucket/daily/")
	object, exists := f.mu.objects[name]
	w.Header().Set("Last-Modified", time.Now().UTC().Format(http.TimeFormat))
	switch {
	case !strings.HasPrefix(r.URL.Path, "/bucket/"):
		serveCredentials(w, r)
	case key == "" || r.URL.Query().Has("location"):
		refuse(http.StatusForbidden, "AccessDenied")
	case f.region != "" && region != f.region:
		w.Header().Set("X-Amz-Bucket-Region", f.region)
		refuse(http.StatusMovedPermanently, "PermanentRedirect")
	case !isObject:
		f.serveList(w, r.FormValue("prefix"))
	case r.Method == http.MethodPut:
		content, _ := io.ReadAll(r.Body) // the client compares what was stored
		f.mu.objects[name] = fakeObject{content: string(content[f.mu.loses:])}
	case !exists:
		refuse(http.StatusNotFound, "NoSuchKey")
	case r.Method == http.MethodDelete && f.mu.locked:
		refuse(http.StatusForbidden, "AccessDenied")
	case r.Method == http.MethodDelete:
		delete(f.mu.objects, name)
		w.WriteHeader(http.StatusNoContent)
	default:
		w.Header().Set("X-Amz-Meta-Sha256", object.sum)
		io.WriteString(w, object.content)
	}
}

func (f *fakeS3) serveList(w io.Writer, prefix string) {
	io.WriteString(w, "<ListBucketResult>")
	for _, name := range slices.Backward(slices.Sorted(maps.Keys(f.mu.objects))) {
		if strings.HasPrefix("daily/"+name, prefix) {
			fmt.Fprintf(w, "<Contents><Key>daily/%s</Key></Contents>", name)
		}
	}
	io.WriteString(w, "</ListBucketResult>")
}

func serveCredentials(w http.ResponseWriter, r *http.Request) {
	const inJSON = `{"Code":"Success","AccessKeyId":%q,"SecretAccessKey":"s","Token":"t","Expiration":"2100-01-01T00:00:00Z"}`
	switch action := r.FormValue("Action"); {
	case action != "":
		fmt.Fprintf(w, "<%[1]sResponse><%[1]sResult><Credentials><AccessKeyId>%[1]s%[2]s</AccessKeyId>"+
			"<SecretAccessKey>s</SecretAccessKey><SessionToken>t</SessionToken><Expiration>2100-01-01T00:00:00Z</Expiration>"+
			"</Credentials></%[1]sResult></%[1]sResponse>", action, r.FormValue("RoleArn"))
	case r.URL.Path == "/container":
		fmt.Fprintf(w, inJSON, "CONTAINER")
	case strings.HasSuffix(r.URL.Path, "/security-credentials/"):
		io.WriteString(w, "role")
	case strings.HasSuffix(r.URL.Path, "/security-credentials/role"):
		fmt.Fprintf(w, inJSON, "MACHINE")
	default:
		http.NotFound(w, r)
	}
}

func (f *fakeS3) put(name string, object fakeObject) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.mu.objects[name] = object
}

func (f *fakeS3) setLocked(locked bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.mu.locked = locked
}

func (f *fakeS3) loseBytes(n int) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.mu.loses = n
}

func (f *fakeS3) has(name string) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	_, exists := f.mu.objects[name]
	return exists
}

// received returns the requests that contain text.
func (f *fakeS3) received(text string) []string {
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(f.mu.requests), func(r string) bool { return !strings.Contains(r, text) })
}

func bucketSchedule(t *testing.T) *Schedule {
	s := schedule(bucketDir)
	s.Staging = t.TempDir()
	return s
}

func TestUnsortedListing(t *testing.T) {
	f := startFakeS3(t, "")
	for number := 1; number <= 3; number++ {
		f.put(named(number, "000000"), fakeObject{content: exported(t)})
	}
	newest, err := Opener{}.Newest(t.Context(), bucketDir)
	must(t, err)
	defer newest.Close()
	if want := join(bucketDir, named(3, "000000")); newest.Name != want {
		t.Errorf("the newest backup is %s, want %s", newest.Name, want)
	}

	s := bucketSchedule(t)
	must(t, s.runOnce(t.Context()))
	if s.verified.number != 4 || !f.has(named(3, "000000")) || f.has(named(2, "000000")) {
		t.Errorf("wrote %s and sent %q, want number 4 to replace number 2", s.verified.Name, f.received("DELETE"))
	}
}

func TestDamageInBucket(t *testing.T) {
	_, recipient := newIdentity(t)
	plain := exported(t)
	encrypted := exported(t, recipient)
	sum := fmt.Sprintf("%x", sha256.Sum256([]byte(encrypted)))
	for _, c := range []struct {
		name            string
		object          fakeObject
		usable, damaged bool
	}{
		{"with a checksum", fakeObject{encrypted, sum}, true, false},
		{"with a checksum in capitals", fakeObject{encrypted, strings.ToUpper(sum)}, true, false},
		{"with a checksum in another format", fakeObject{plain, "c3VtCg=="}, true, false},
		{"copied", fakeObject{plain, ""}, true, false},
		{"encrypted and copied", fakeObject{encrypted, ""}, true, false},
		{"compressed", fakeObject{"\x1f\x8b\x08", ""}, false, false},
		{"with carriage returns", fakeObject{strings.ReplaceAll(plain, "\n", "\r"), ""}, false, false},
		{"truncated", fakeObject{encrypted[:100], sum}, false, true},
		{"truncated and copied", fakeObject{plain[:30], ""}, false, true},
	} {
		t.Run(c.name, func(t *testing.T) {
			startFakeS3(t, "").put(named(1, "000000"), c.object)
			s := bucketSchedule(t)
			s.untilDue(t.Context(), 0)
			usable := s.Last().Unix() != 0
			damaged := s.damaged[join(bucketDir, named(1, "000000"))]
			if usable != c.usable || damaged != c.damaged {
				t.Errorf("usable: %t, damaged: %t; want %t and %t", usable, damaged, c.usable, c.damaged)
			}
		})
	}
}

// A member cannot read its encrypted backup, so after a copy has changed the file's time, the backup may be intact.
func TestTouchedBackupIsNotDamaged(t *testing.T) {
	_, recipient := newIdentity(t)
	s := schedule(t.TempDir())
	s.Recipients = []string{recipient}
	must(t, s.runOnce(t.Context()))
	path := s.verified.Name

	must(t, os.Chtimes(path, time.Time{}, time.Unix(1, 0)))
	s.untilDue(t.Context(), 0)
	if s.damaged[path] {
		t.Error("a backup with another modification time counts as damaged")
	}
	must(t, os.Truncate(path, 100))
	s.untilDue(t.Context(), 0)
	if !s.damaged[path] {
		t.Error("a truncated backup does not count as damaged")
	}
}

func TestBucketInAnotherRegion(t *testing.T) {
	for _, configured := range []string{"", "eu-west-1", "eu-north-1"} {
		t.Run("AWS_REGION="+configured, func(t *testing.T) {
			f := startFakeS3(t, "eu-north-1")
			t.Setenv("AWS_REGION", configured)
			must(t, bucketSchedule(t).runOnce(t.Context()))
			if uploads := f.received("PUT"); len(uploads) != 1 {
				t.Errorf("the uploads are %q, want one", uploads)
			}
		})
	}
}

func TestDeleteMissingObject(t *testing.T) {
	startFakeS3(t, "")
	must(t, remove(t.Context(), join(bucketDir, "missing")))
}

func TestAWSSettings(t *testing.T) {
	const noKeys = "AWS_ACCESS_KEY_ID= AWS_SECRET_ACCESS_KEY= "
	const profiles = `
[profile keys]
aws_access_key_id = PROFILE
aws_secret_access_key = dummy
[profile role]
role_arn = Backups
source_profile = keys
[profile cli]
retry_mode = legacy
Max_Attempts: many
disable_request_compression = True
source_profile = keys
role_arn = Backups
[profile endpoint]
endpoint_url = $URL
ca_bundle = $BUNDLE
[profile service]
endpoint_url = $PLAIN/wrong
services = own
[services own]
s3 =
  endpoint_url = $URL
`
	for _, c := range []struct{ name, env, wantKey, wantError string }{
		{"variables before a profile", "AWS_PROFILE=keys", "VARIABLE", ""},
		{"profile", noKeys + "AWS_PROFILE=keys", "PROFILE", ""},
		{"role", noKeys + "AWS_PROFILE=role AWS_CONTAINER_CREDENTIALS_FULL_URI=$PLAIN/container", "AssumeRoleBackups", ""},
		{"endpoint of a profile", "AWS_ENDPOINT_URL= AWS_CA_BUNDLE= AWS_PROFILE=endpoint", "VARIABLE", ""},
		{"endpoint of a service", "AWS_ENDPOINT_URL= AWS_PROFILE=service", "VARIABLE", ""},
		{"endpoint for S3", "AWS_ENDPOINT_URL=$PLAIN/wrong AWS_ENDPOINT_URL_S3=$URL", "VARIABLE", ""},
		{"web identity", noKeys + "AWS_WEB_IDENTITY_TOKEN_FILE=$BUNDLE AWS_ROLE_ARN=Pod", "AssumeRoleWithWebIdentityPod", ""},
		{"profile before a web identity", noKeys + "AWS_WEB_IDENTITY_TOKEN_FILE=$BUNDLE AWS_PROFILE=keys", "PROFILE", ""},
		{"older names of the keys", "AWS_SECRET_ACCESS_KEY= AWS_SECRET_KEY=dummy", "VARIABLE", ""},
		{"web identity without a role", noKeys + "AWS_WEB_IDENTITY_TOKEN_FILE=$BUNDLE", "AssumeRoleWithWebIdentity", ""},
		{"container", noKeys + "AWS_CONTAINER_CREDENTIALS_FULL_URI=$PLAIN/container", "CONTAINER", ""},
		{"machine", noKeys + "AWS_EC2_METADATA_DISABLED=false", "MACHINE", ""},
		{"unused settings", noKeys + "AWS_PROFILE=cli", "AssumeRoleBackups", ""},
		{"unused variables", "AWS_RETRY_MODE=legacy AWS_S3_USE_ARN_REGION=1", "VARIABLE", ""},

		{"metadata service disabled", noKeys, "", "sent to $HOST without credentials"},
		{"one key", "AWS_SECRET_ACCESS_KEY=", "", "only one of the two keys"},
		{"unknown profile", noKeys + "AWS_PROFILE=typo", "", "typo"},
		{"missing token", noKeys + "AWS_WEB_IDENTITY_TOKEN_FILE=missing", "", "could not get credentials"},
		{"missing bundle", "AWS_CA_BUNDLE=missing", "", "AWS_CA_BUNDLE: open missing"},
	} {
		t.Run(c.name, func(t *testing.T) {
			f := startFakeS3(t, "")
			plain := httptest.NewServer(f)
			defer plain.Close()
			values := map[string]string{
				"URL":    f.URL,
				"HOST":   f.Listener.Addr().String(),
				"PLAIN":  plain.URL,
				"BUNDLE": os.Getenv("AWS_CA_BUNDLE"),
			}
			expand := func(s string) string { return os.Expand(s, func(name string) string { return values[name] }) }
			setFile(t, "AWS_CONFIG_FILE", expand(profiles))
			for variable := range strings.FieldsSeq(c.env) { // a path may contain spaces, so split first
				name, value, _ := strings.Cut(variable, "=")
				t.Setenv(name, expand(value))
			}

			requireLocalServer(t, f)
			_, err := listIfExists(t.Context(), bucketDir)
			if c.wantError != "" {
				if want := expand(c.wantError); !strings.Contains(fmt.Sprint(err), want) {
					t.Errorf("the error is %v, want it to contain %q", err, want)
				}
				if asked := f.received("/latest/"); len(asked) > 0 {
					t.Errorf("the metadata service received %q", asked)
				}
				return
			}
			must(t, err)
			if requests := f.received("/bucket/"); !slices.Contains(requests, "GET /bucket/ "+c.wantKey) {
				t.Errorf("the requests are %q, want them to use the key %s", requests, c.wantKey)
			}
		})
	}
}

// requireLocalServer ends the test if the settings select another server than f, so that no request reaches Amazon.
func requireLocalServer(t *testing.T, f *fakeS3) {
	t.Helper()
	cfg, err := loadAWSConfig(t.Context())
	if err != nil {
		return // no request is sent
	}
	s, err := configuredServer(t.Context(), cfg.ConfigSources...)
	must(t, err)
	if want := f.Listener.Addr().String(); s.host != want {
		t.Fatalf("the server is %s, want %s", s.host, want)
	}
}

func TestCABundleFromWindows(t *testing.T) {
	f := startFakeS3(t, "")
	setFile(t, "AWS_CA_BUNDLE", inUTF16(t, f.authority(), unicode.LittleEndian, unicode.UseBOM))
	_, err := List(t.Context(), bucketDir)
	must(t, err)
}

func TestProfileFromWindows(t *testing.T) {
	f := startFakeS3(t, "")
	t.Setenv("AWS_ACCESS_KEY_ID", "")
	t.Setenv("AWS_SECRET_ACCESS_KEY", "")
	setFile(t, "AWS_SHARED_CREDENTIALS_FILE", "\ufeff[default]\r\naws_access_key_id=PROFILE\r\naws_secret_access_key=dummy\r\n")
	const role = "[default]\r\nrole_arn=Backups\r\nsource_profile=default\r\n"
	setFile(t, "AWS_CONFIG_FILE", inUTF16(t, role, unicode.LittleEndian, unicode.UseBOM))
	temp := t.TempDir()
	t.Setenv("TMPDIR", temp)

	_, err := List(t.Context(), bucketDir)
	must(t, err)
	if len(f.received("AssumeRoleBackups")) == 0 {
		t.Errorf("the requests are %q, want them to use the profile's role", f.received(""))
	}
	if left := list(t, temp); len(left) > 0 {
		t.Errorf("the temporary files %q remain", left)
	}
}
