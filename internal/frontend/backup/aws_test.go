package backup

import (
	"errors"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/sts"
	"go.uber.org/zap"

	"pontoon/internal/base/logging"
)

// setVariables sets the variables in a list of the form "A=1 B=2".
func setVariables(t *testing.T, list string) {
	for variable := range strings.FieldsSeq(list) {
		name, value, _ := strings.Cut(variable, "=")
		t.Setenv(name, value)
	}
}

// serveAll starts a server for S3, STS and a container's credentials, and sets the variables that select it.
func serveAll(t *testing.T, handler http.HandlerFunc) {
	server := httptest.NewServer(handler)
	t.Cleanup(server.Close)
	t.Setenv("AWS_REGION", "us-east-1")
	t.Setenv("AWS_ENDPOINT_URL", server.URL)
	t.Setenv("AWS_ENDPOINT_URL_STS", server.URL)
	t.Setenv("AWS_CONTAINER_CREDENTIALS_FULL_URI", server.URL+"/container")
}

// The status, which every token can read, names the cause and a fitting next step, but no secret.
func TestFailuresOfCredentials(t *testing.T) {
	const secret = "swordfish"
	const process = `credential_process = echo notice '{"Version": 1, "AccessKeyId": "a", "SecretAccessKey": "swordfish"}'`
	const keys = "aws_access_key_id = a\naws_secret_access_key = b\naws_session_token = swordfish"
	const role = "role_arn = Backups\nsource_profile = base\n[profile base]\n"
	for _, c := range []struct{ name, profile, tokenFile, want string }{
		{"output of a process", process, "", "must print only a JSON object"},
		{"output of a role's process", role + process, "", "must print only a JSON object"},
		{"failed process", process + " && exit 7", "", "exit status 7"},
		{"session token at S3", keys, "", "rejected [secret]"},
		{"session token at STS", role + keys, "", "rejected [secret]"},
		{"web identity", "", "AWS_WEB_IDENTITY_TOKEN_FILE", "rejected [secret]"},
		{"container", "", "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", "rejected [secret]"},
	} {
		t.Run(c.name, func(t *testing.T) {
			serveAll(t, func(w http.ResponseWriter, r *http.Request) {
				token := r.Header.Get("X-Amz-Security-Token") + r.FormValue("WebIdentityToken")
				body := "<Error><Code>Denied</Code><Message>rejected " + token + "</Message></Error>"
				switch {
				case r.URL.Path == "/container":
					body = "rejected " + r.Header.Get("Authorization")
				case r.FormValue("Action") != "":
					body = "<ErrorResponse>" + body + "</ErrorResponse>"
				}
				http.Error(w, body, http.StatusForbidden)
			})
			setFile(t, "AWS_CONFIG_FILE", "[default]\n"+c.profile+"\n")
			if c.tokenFile != "" {
				setFile(t, c.tokenFile, secret)
			}

			problem := failedBackup(t)
			hasHint := strings.Contains(problem, "credentials are valid")
			if strings.Contains(problem, secret) || !strings.Contains(problem, c.want) || !hasHint {
				t.Errorf("the status shows %q, want %q and a hint about credentials, but not the secret", problem, c.want)
			}
		})
	}
}

// failedBackup attempts a backup to the bucket, and returns what the status then shows.
func failedBackup(t *testing.T) string {
	s := bucketSchedule(t)
	s.Log = logging.TrackFailures(zap.NewNop())
	s.reportWrite(t.Context(), s.runOnce(t.Context()))
	return strings.Join(logging.Failures(s.Log), "\n")
}

func TestHintForBucket(t *testing.T) {
	serveAll(t, func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusConflict) })
	setVariables(t, "AWS_ACCESS_KEY_ID=a AWS_SECRET_ACCESS_KEY=b")
	if problem, want := failedBackup(t), "check the bucket, the connection"; !strings.Contains(problem, want) {
		t.Errorf("the status shows %q, want %q", problem, want)
	}
}

func TestSlowContainerCredentials(t *testing.T) {
	var attempts atomic.Int32
	serveAll(t, func(w http.ResponseWriter, r *http.Request) {
		if attempts.Add(1) == 1 {
			w.WriteHeader(http.StatusServiceUnavailable)
			return
		}
		time.Sleep(3 * time.Second) // the service asks STS first
		serveCredentials(w, r)
	})
	cfg, err := loadAWSConfig(t.Context())
	must(t, err)
	_, err = cfg.Credentials.Retrieve(t.Context())
	must(t, err)
}

func TestUnusedVariableAtStart(t *testing.T) {
	setVariables(t, "AWS_RETRY_MODE=legacy AWS_USE_FIPS_ENDPOINT=true")
	must(t, checkS3Settings(t.Context(), bucketDir))
}

// loadSources loads the settings without the endpoints that all tests have, so its callers must send no request.
func loadSources(t *testing.T, variables, profile string) []any {
	setVariables(t, "AWS_ENDPOINT_URL= AWS_ENDPOINT_URL_STS= "+variables)
	setFile(t, "AWS_CONFIG_FILE", "[default]\n"+profile+"\n")
	cfg, err := loadAWSConfig(t.Context())
	must(t, err)
	return cfg.ConfigSources
}

func TestChoiceOfSTS(t *testing.T) {
	const private, other = "https://s3.invalid", "https://sts.invalid"
	for _, c := range []struct{ name, env, profile, want string }{
		{"Amazon", "", "", "default"},
		{"Amazon's regional host", "AWS_ENDPOINT_URL=https://s3.eu-north-1.amazonaws.com", "", "default"},
		{"VPC endpoint", "AWS_ENDPOINT_URL=https://bucket.vpce-1-a.s3.us-east-1.vpce.amazonaws.com", "", "default"},
		{"ignored endpoint", "AWS_IGNORE_CONFIGURED_ENDPOINT_URLS=true AWS_ENDPOINT_URL=" + private, "", "default"},
		{"variable", "AWS_ENDPOINT_URL=" + private, "", private},
		{"profile", "", "endpoint_url = " + private, private},
		{"load balancer", "AWS_ENDPOINT_URL=https://s3-1.eu-west-1.elb.amazonaws.com", "", "https://s3-1.eu-west-1.elb.amazonaws.com"},
		{"separate STS", "AWS_ENDPOINT_URL=" + private + " AWS_ENDPOINT_URL_STS=" + other, "", other},
		{"only S3", "AWS_ENDPOINT_URL_S3=" + private, "", "refused"},
	} {
		t.Run(c.name, func(t *testing.T) {
			var o sts.Options
			chooseSTS(t.Context(), loadSources(t, c.env, c.profile))(&o)
			got := "default"
			if o.BaseEndpoint != nil {
				got = *o.BaseEndpoint
			}
			if o.HTTPClient != nil {
				if _, err := o.HTTPClient.Do(nil); errors.Is(err, errNoSTS) {
					got = "refused"
				}
			}
			if got != c.want {
				t.Errorf("the STS server is %s, want %s", got, c.want)
			}
		})
	}
}

// The SDK's clients use the chosen server. A profile's endpoint for STS, which the variable must override, keeps the
// requests on this machine even if they do not.
func TestChosenSTSIsUsed(t *testing.T) {
	const fallback = "services = own\n[services own]\nsts =\n  endpoint_url = http://127.0.0.1:1\n"
	for name, profile := range map[string]string{
		"web identity": "web_identity_token_file = " + os.DevNull + "\n",
		"role":         "aws_access_key_id = a\naws_secret_access_key = b\nsource_profile = default\n",
	} {
		t.Run(name, func(t *testing.T) {
			serveAll(t, serveCredentials)
			setVariables(t, "AWS_ENDPOINT_URL_STS= AWS_USE_DUALSTACK_ENDPOINT=true")
			setFile(t, "AWS_CONFIG_FILE", "[default]\nrole_arn = Backups\n"+profile+fallback)
			cfg, err := loadAWSConfig(t.Context())
			must(t, err)
			if own := aws.ToString(sts.NewFromConfig(cfg).Options().BaseEndpoint); own != "http://127.0.0.1:1" {
				t.Fatalf("the SDK would choose %q, want the profile's endpoint", own)
			}
			_, err = cfg.Credentials.Retrieve(t.Context())
			must(t, err)
		})
	}
}

func TestFIPS(t *testing.T) {
	const fips = "AWS_USE_FIPS_ENDPOINT=true "
	for _, c := range []struct{ env, profile, want string }{
		{fips + "AWS_REGION=us-east-2", "", "s3-fips.us-east-2.amazonaws.com"},
		{"", "use_fips_endpoint = true\nregion = us-gov-west-1", "s3-fips.us-gov-west-1.amazonaws.com"},
		{fips + "AWS_REGION=us-east-2 AWS_USE_DUALSTACK_ENDPOINT=true", "", "s3-fips.dualstack.us-east-2.amazonaws.com"},
		{fips + "AWS_ENDPOINT_URL_S3=https://s3-fips.us-west-2.amazonaws.com", "", "s3-fips.us-west-2.amazonaws.com"},
		{"AWS_USE_FIPS_ENDPOINT=false", "use_fips_endpoint = true", "s3.amazonaws.com"},
		{fips, "", errNoFIPS.Error()},
		{fips + "AWS_REGION=us-east-2 AWS_ENDPOINT_URL=https://s3.invalid", "", errNoFIPS.Error()},
	} {
		t.Run(c.env, func(t *testing.T) {
			s, err := configuredServer(t.Context(), loadSources(t, c.env, c.profile)...)
			got := s.host
			if err != nil {
				got = err.Error()
			}
			if got != c.want {
				t.Errorf("the server is %s, want %s", got, c.want)
			}
		})
	}
}
