package backup

// This file gets the settings for S3 from AWS's SDK, which reads the AWS_* variables and the profiles. The requests are
// sent by minio-go (s3.go). The SDK's S3 client takes longer to compile, and would need our own code for uploads in
// parts and for finding a bucket's region.

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	awshttp "github.com/aws/aws-sdk-go-v2/aws/transport/http"
	awsconfig "github.com/aws/aws-sdk-go-v2/config"
	"github.com/aws/aws-sdk-go-v2/credentials/ec2rolecreds"
	"github.com/aws/aws-sdk-go-v2/credentials/endpointcreds"
	"github.com/aws/aws-sdk-go-v2/credentials/stscreds"
	"github.com/aws/smithy-go/logging"
	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"

	"pontoon/internal/base/textfile"
)

// noRegion is the region if none is configured. STS needs one, and accepts this name for its global endpoint.
const noRegion = "aws-global"

// loadAWSConfig loads the current settings. A request for credentials is limited in time, and is not repeated.
func loadAWSConfig(ctx context.Context) (aws.Config, error) {
	env, err := awsconfig.NewEnvConfig()
	if err != nil {
		return aws.Config{}, err
	}
	// The SDK would go on to the next source, which may belong to another account.
	if !env.Credentials.HasKeys() && os.Getenv("AWS_ACCESS_KEY_ID")+os.Getenv("AWS_SECRET_ACCESS_KEY") != "" {
		return aws.Config{}, errors.New("only one of the two keys is set; set both AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY")
	}

	files := []string{
		cmp.Or(env.SharedConfigFile, awsconfig.DefaultSharedConfigFilename()),
		cmp.Or(env.SharedCredentialsFile, awsconfig.DefaultSharedCredentialsFilename()),
	}
	for i, name := range files {
		files[i], err = decodeProfiles(name)
		if files[i] != name {
			defer os.Remove(files[i])
		}
		if err != nil {
			return aws.Config{}, fmt.Errorf("%s: %w", name, err)
		}
	}
	options := []func(*awsconfig.LoadOptions) error{
		awsconfig.WithSharedConfigFiles(files[:1]),
		awsconfig.WithSharedCredentialsFiles(files[1:]),
		awsconfig.WithDefaultRegion(noRegion),
		awsconfig.WithLogger(logging.Nop{}),
		awsconfig.WithRetryer(func() aws.Retryer { return aws.NopRetryer{} }),
		awsconfig.WithHTTPClient(awshttp.NewBuildableClient().WithTimeout(stallLimit)),
		awsconfig.WithEndpointCredentialOptions(func(o *endpointcreds.Options) {
			o.HTTPClient = awshttp.NewBuildableClient().WithTimeout(2 * time.Second) // the service is on this machine
		}),
		awsconfig.WithWebIdentityRoleCredentialOptions(allowNoRole),
		decodeCABundle,
	}
	cfg, err := awsconfig.LoadDefaultConfig(ctx, options...)
	if err != nil {
		return cfg, err
	}

	// Keys in a profile take precedence over a pod's role, but the SDK prefers them only if the profile is an option.
	profile := sourceOf[awsconfig.SharedConfig](cfg.ConfigSources)
	if env.WebIdentityTokenFilePath != "" && !env.Credentials.HasKeys() && profile.Credentials.HasKeys() {
		return awsconfig.LoadDefaultConfig(ctx, append(options, awsconfig.WithSharedConfigProfile(profile.Profile))...)
	}
	return cfg, nil
}

// sourceOf returns the settings from the variables or from the profile, given the sources of an aws.Config.
func sourceOf[T awsconfig.EnvConfig | awsconfig.SharedConfig](sources []any) (settings T) {
	for _, source := range sources {
		if found, ok := source.(T); ok {
			return found
		}
	}
	return settings
}

// decodeProfiles returns name or, if that file has a byte order mark, the name of a private copy without it. The SDK
// reads profiles only from files, and would silently skip the first profile.
func decodeProfiles(name string) (string, error) {
	saved, _ := os.ReadFile(name) // as in the SDK, a file that cannot be read counts as empty
	text, err := textfile.Decode(saved)
	if err != nil || bytes.Equal(text, saved) {
		return name, err
	}
	decoded := filepath.Join(os.TempDir(), "pontoon-profiles-"+rand.Text())
	return decoded, os.WriteFile(decoded, text, 0o600)
}

// allowNoRole allows a web identity without AWS_ROLE_ARN, for servers that take the rights from the token, as MinIO can.
// The SDK checks the role in options without a client, and then creates the options for the request anew.
func allowNoRole(o *stscreds.WebIdentityRoleOptions) {
	if o.Client == nil {
		o.RoleARN = "optional"
	}
}

// decodeCABundle allows AWS_CA_BUNDLE to have a byte order mark, after which the SDK would skip a certificate.
func decodeCABundle(o *awsconfig.LoadOptions) error {
	file := os.Getenv("AWS_CA_BUNDLE")
	if file == "" {
		return nil
	}
	pem, err := textfile.Read(file)
	if err != nil {
		return fmt.Errorf("AWS_CA_BUNDLE: %w", err)
	}
	o.CustomCABundle = bytes.NewReader(pem)
	return nil
}

// s3Server holds the address of an S3 server and the addressing style of its buckets.
type s3Server struct {
	host      string
	dualStack bool // use Amazon's hosts for both IPv4 and IPv6, which a VPC endpoint does not serve
	options   minio.Options
}

// configuredServer returns the server that the sources of an aws.Config name. It sends no request.
func configuredServer(ctx context.Context, sources ...any) (s3Server, error) {
	env := sourceOf[awsconfig.EnvConfig](sources)
	profile := sourceOf[awsconfig.SharedConfig](sources)

	// These three calls only look up a value, and never fail.
	inEnv, _, _ := env.GetServiceBaseEndpoint(ctx, "S3")
	inProfile, _, _ := profile.GetServiceBaseEndpoint(ctx, "S3")
	ignore, _, _ := awsconfig.GetIgnoreConfiguredEndpoints(ctx, sources)
	endpoint := cmp.Or(inEnv, env.BaseEndpoint, inProfile, profile.BaseEndpoint)
	if endpoint == "" || ignore {
		endpoint = "https://s3.amazonaws.com"
	}
	u, err := url.Parse(endpoint)
	if err != nil || u.Host == "" || strings.Trim(u.Path, "/") != "" {
		return s3Server{}, errors.New("AWS_ENDPOINT_URL, or a profile's endpoint_url, must have the form https://HOST")
	}

	lookup, err := bucketLookup()
	if err != nil {
		return s3Server{}, err
	}
	dualStack := cmp.Or(env.UseDualStackEndpoint, profile.UseDualStackEndpoint) == aws.DualStackEndpointStateEnabled
	s := s3Server{
		host:      u.Host,
		dualStack: dualStack || strings.Contains(u.Host, ".dualstack."),
		options:   minio.Options{Secure: u.Scheme != "http", BucketLookup: lookup, MaxRetries: 3},
	}
	_, err = minio.New(s.host, &s.options) // checks the host, and sets the region if the host names one
	return s, err
}

// bucketLookup returns whether requests go to HOST/BUCKET or to BUCKET.HOST. The SDK has no setting for this.
func bucketLookup() (minio.BucketLookupType, error) {
	value := os.Getenv("AWS_S3_FORCE_PATH_STYLE")
	if value == "" {
		return minio.BucketLookupAuto, nil
	}
	inPath, err := strconv.ParseBool(value)
	if err != nil {
		return 0, fmt.Errorf("AWS_S3_FORCE_PATH_STYLE must be true or false, not %q", value)
	}
	if inPath {
		return minio.BucketLookupPath, nil
	}
	return minio.BucketLookupDNS, nil
}

// credentialOrigins translates the SDK's names for the most common sources of credentials.
var credentialOrigins = map[string]string{
	awsconfig.CredentialsSourceName:  "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY",
	stscreds.ProviderName:            "the profile's role_arn",
	stscreds.WebIdentityProviderName: "the web identity",
	endpointcreds.ProviderName:       "the container's IAM role",
	ec2rolecreds.ProviderName:        "the machine's IAM role",
}

// retrieveCredentials returns the credentials for requests, and describes them for error messages. A source that is
// configured must work. The SDK chooses the machine's role if there is no such source; if that fails too, requests are
// anonymous, which is enough for a public bucket.
func retrieveCredentials(ctx context.Context, source aws.CredentialsProvider) (_ *credentials.Credentials, origin string, _ error) {
	value, err := source.Retrieve(ctx)
	switch {
	case err == nil:
		origin = "with the credentials from " + cmp.Or(credentialOrigins[value.Source], value.Source)
		return credentials.New(renewedCredentials{ctx, source}), origin, nil
	case aws.IsCredentialsProvider(source, (*ec2rolecreds.Provider)(nil)):
		origin = "without credentials: AWS_ACCESS_KEY_ID is not set, the profile has no keys, and the machine's IAM role failed: "
		return credentials.NewStatic("", "", "", credentials.SignatureAnonymous), origin + err.Error(), nil
	case aws.IsCredentialsProvider(source, (*stscreds.WebIdentityRoleProvider)(nil)): // the SDK's error does not name it
		return nil, "", fmt.Errorf("could not get credentials for the web identity in AWS_WEB_IDENTITY_TOKEN_FILE: %w", err)
	}
	return nil, "", fmt.Errorf("could not get credentials: %w", err)
}

// renewedCredentials gets the credentials for each of minio-go's requests from the SDK, which caches and renews them.
// An upload in parts can take longer than they are valid.
type renewedCredentials struct {
	ctx    context.Context
	source aws.CredentialsProvider
}

func (renewedCredentials) IsExpired() bool { return true }

func (r renewedCredentials) RetrieveWithCredContext(*credentials.CredContext) (credentials.Value, error) {
	return r.Retrieve()
}

func (r renewedCredentials) Retrieve() (credentials.Value, error) {
	value, err := r.source.Retrieve(r.ctx)
	return credentials.Value{
		AccessKeyID:     value.AccessKeyID,
		SecretAccessKey: value.SecretAccessKey,
		SessionToken:    value.SessionToken,
		SignerType:      credentials.SignatureV4,
	}, err
}
