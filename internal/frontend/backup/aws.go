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
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"github.com/aws/aws-sdk-go-v2/aws"
	awshttp "github.com/aws/aws-sdk-go-v2/aws/transport/http"
	awsconfig "github.com/aws/aws-sdk-go-v2/config"
	"github.com/aws/aws-sdk-go-v2/credentials/endpointcreds"
	"github.com/aws/smithy-go/logging"

	"pontoon/internal/base/textfile"
)

// noRegion is the region if none is configured. STS needs one, and accepts this name for its global endpoint.
const noRegion = "aws-global"

// unusedSettings have no effect on backups, but the SDK rejects some values that Amazon's CLI accepts for them, such as
// retry_mode = legacy. The SDK cannot be told to skip a setting, so they are removed from its input. These are the
// names in a profile; the variables are in capitals, after "AWS_".
var unusedSettings = []string{
	"account_id_endpoint_mode", "defaults_mode", "disable_clock_skew_correction", "disable_request_compression",
	"enable_endpoint_discovery", "max_attempts", "request_checksum_calculation", "request_min_compression_size_bytes",
	"response_checksum_validation", "retry_mode", "s3_disable_express_session_auth",
	"s3_disable_multiregion_access_points", "s3_use_arn_region",
}

var unusedLine = regexp.MustCompile(`(?im)^[ \t]*(` + strings.Join(unusedSettings, "|") + `)[ \t]*[=:].*$`)

// readAWSVariables removes the unused variables from the process's environment, and reads the others.
func readAWSVariables() (awsconfig.EnvConfig, error) {
	for _, name := range unusedSettings {
		if err := os.Unsetenv("AWS_" + strings.ToUpper(name)); err != nil {
			return awsconfig.EnvConfig{}, err
		}
	}
	return awsconfig.NewEnvConfig()
}

// loadAWSConfig loads the current settings. It sends no request.
func loadAWSConfig(ctx context.Context) (aws.Config, error) {
	env, err := readAWSVariables()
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
		cleaned, release, err := cleanProfiles(name)
		if err != nil {
			return aws.Config{}, fmt.Errorf("%s: %w", name, err)
		}
		defer release()
		files[i] = cleaned
	}
	options := []func(*awsconfig.LoadOptions) error{
		awsconfig.WithSharedConfigFiles(files[:1]),
		awsconfig.WithSharedCredentialsFiles(files[1:]),
		awsconfig.WithDefaultRegion(noRegion),
		awsconfig.WithLogger(logging.Nop{}),
		awsconfig.WithRetryer(func() aws.Retryer { return aws.NopRetryer{} }),
		awsconfig.WithHTTPClient(awshttp.NewBuildableClient().WithTimeout(stallLimit)),
		awsconfig.WithEndpointCredentialOptions(func(o *endpointcreds.Options) {
			o.HTTPClient = awshttp.NewBuildableClient().WithTimeout(stallLimit)
			o.Retryer = nil // selects three attempts; the container's service may be starting, or limit the rate
		}),
		awsconfig.WithWebIdentityRoleCredentialOptions(allowNoRole),
		decodeCABundle,
	}
	cfg, err := awsconfig.LoadDefaultConfig(ctx, options...)
	if err != nil {
		return cfg, err
	}

	// The remaining options depend on the profile, so the settings are loaded a second time.
	options = append(options, withSTS(chooseSTS(ctx, cfg.ConfigSources)))
	// Keys in a profile take precedence over a pod's role, but the SDK prefers them only if the profile is an option.
	profile := sourceOf[awsconfig.SharedConfig](cfg.ConfigSources)
	if env.WebIdentityTokenFilePath != "" && !env.Credentials.HasKeys() && profile.Credentials.HasKeys() {
		options = append(options, awsconfig.WithSharedConfigProfile(profile.Profile))
	}
	return awsconfig.LoadDefaultConfig(ctx, options...)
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

// cleanProfiles returns name or, if that file has a byte order mark or unused settings, the name of a private copy
// without them. The SDK reads profiles only from files, and would silently skip the first profile after such a mark.
func cleanProfiles(name string) (_ string, release func(), _ error) {
	saved, _ := os.ReadFile(name) // as in the SDK, a file that cannot be read counts as empty
	text, err := textfile.Decode(saved)
	text = unusedLine.ReplaceAll(text, nil)
	if err != nil || bytes.Equal(text, saved) {
		return name, func() {}, err
	}
	if inMemory, release, err := memoryFile(text); err == nil { // a container may have no temporary directory
		return inMemory, release, nil
	}
	decoded := filepath.Join(os.TempDir(), "pontoon-profiles-"+rand.Text())
	return decoded, func() { os.Remove(decoded) }, os.WriteFile(decoded, text, 0o600)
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
