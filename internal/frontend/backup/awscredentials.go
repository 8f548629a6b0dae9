package backup

// This file gets the credentials for a bucket, and keeps them out of errors, which the log and the status show.

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"sync"

	"github.com/aws/aws-sdk-go-v2/aws"
	awsconfig "github.com/aws/aws-sdk-go-v2/config"
	"github.com/aws/aws-sdk-go-v2/credentials/ec2rolecreds"
	"github.com/aws/aws-sdk-go-v2/credentials/endpointcreds"
	"github.com/aws/aws-sdk-go-v2/credentials/processcreds"
	"github.com/aws/aws-sdk-go-v2/credentials/stscreds"
	"github.com/minio/minio-go/v7/pkg/credentials"
)

// credentialOrigins translates the SDK's names for the most common sources of credentials.
var credentialOrigins = map[string]string{
	awsconfig.CredentialsSourceName:  "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY",
	stscreds.ProviderName:            "the profile's role_arn",
	stscreds.WebIdentityProviderName: "the web identity",
	endpointcreds.ProviderName:       "the container's IAM role",
	ec2rolecreds.ProviderName:        "the machine's IAM role",
}

// credentialsError marks a failure to get credentials, or a server's refusal of them.
type credentialsError struct{ error }

func (e credentialsError) Unwrap() error { return e.error }

// bucketCredentials gets the credentials for each of minio-go's requests from the SDK, which caches and renews them.
// An upload in parts can take longer than they are valid.
type bucketCredentials struct {
	ctx     context.Context
	source  aws.CredentialsProvider
	secrets sync.Map // the keys are the secrets that hideSecrets removes
}

// newBucketCredentials returns the credentials of cfg, and records the secrets with which the SDK may request them.
func newBucketCredentials(ctx context.Context, cfg aws.Config) *bucketCredentials {
	b := &bucketCredentials{ctx: ctx, source: cfg.Credentials}
	env := sourceOf[awsconfig.EnvConfig](cfg.ConfigSources)
	b.addSecrets(env.Credentials.SecretAccessKey, env.Credentials.SessionToken, env.ContainerAuthorizationToken)
	tokenFiles := []string{env.WebIdentityTokenFilePath, os.Getenv("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE")}
	for profile := new(sourceOf[awsconfig.SharedConfig](cfg.ConfigSources)); profile != nil; profile = profile.Source {
		b.addSecrets(profile.Credentials.SecretAccessKey, profile.Credentials.SessionToken)
		tokenFiles = append(tokenFiles, profile.WebIdentityTokenFile)
	}
	for _, name := range tokenFiles {
		token, _ := os.ReadFile(name) // the SDK reports the error if it needs the file
		b.addSecrets(string(token))
	}
	return b
}

// minSecretLength is the length of the shortest key that servers accept. A shorter text would match ordinary words.
const minSecretLength = 8

func (b *bucketCredentials) addSecrets(secrets ...string) {
	for _, secret := range secrets {
		secret = strings.TrimSpace(secret)
		if len(secret) >= minSecretLength {
			b.secrets.Store(secret, nil)
		}
	}
}

// hideSecrets removes the secrets from the text of err. Servers and proxies may quote a request that they reject.
func (b *bucketCredentials) hideSecrets(err error) error {
	if err == nil {
		return nil
	}
	text := err.Error()
	for secret := range b.secrets.Range {
		text = strings.ReplaceAll(text, secret.(string), "[secret]")
	}
	return rewordedError{text, err}
}

// rewordedError replaces the text of an error, but keeps its type.
type rewordedError struct {
	text string
	err  error
}

func (e rewordedError) Error() string { return e.text }
func (e rewordedError) Unwrap() error { return e.err }

// forRequests returns the credentials for minio-go, and describes them for error messages. A source that is configured
// must work. The SDK chooses the machine's role if there is no such source; if that fails too, requests are anonymous,
// which is enough for a public bucket.
func (b *bucketCredentials) forRequests() (_ *credentials.Credentials, origin string, _ error) {
	value, err := b.current()
	switch {
	case err == nil:
		origin = "with the credentials from " + cmp.Or(credentialOrigins[value.Source], value.Source)
		return credentials.New(b), origin, nil
	case aws.IsCredentialsProvider(b.source, (*ec2rolecreds.Provider)(nil)):
		origin = "without credentials: AWS_ACCESS_KEY_ID is not set, the profile has no keys, and the machine's IAM role failed: "
		return credentials.NewStatic("", "", "", credentials.SignatureAnonymous), origin + err.Error(), nil
	case aws.IsCredentialsProvider(b.source, (*stscreds.WebIdentityRoleProvider)(nil)): // the SDK's error does not name it
		return nil, "", fmt.Errorf("could not get credentials for the web identity in AWS_WEB_IDENTITY_TOKEN_FILE: %w", err)
	}
	return nil, "", fmt.Errorf("could not get credentials: %w", err)
}

var errProcessOutput = errors.New("the profile's credential_process must print only a JSON object with Version 1, " +
	"AccessKeyId and SecretAccessKey; run it to see its output")

// current returns the SDK's credentials, and records their secrets.
func (b *bucketCredentials) current() (aws.Credentials, error) {
	value, err := b.source.Retrieve(b.ctx)
	if err == nil {
		b.addSecrets(value.SecretAccessKey, value.SessionToken)
		return value, nil
	}
	_, isFromProcess := errors.AsType[*processcreds.ProviderError](err)
	_, hasFailed := errors.AsType[*exec.ExitError](err)
	_, hasNoShell := errors.AsType[*exec.Error](err)
	if isFromProcess && !hasFailed && !hasNoShell { // the SDK's error would quote the output, whose secrets are unknown
		err = errProcessOutput
	}
	return value, credentialsError{err}
}

func (*bucketCredentials) IsExpired() bool { return true }

func (b *bucketCredentials) RetrieveWithCredContext(*credentials.CredContext) (credentials.Value, error) {
	return b.Retrieve()
}

func (b *bucketCredentials) Retrieve() (credentials.Value, error) {
	value, err := b.current()
	return credentials.Value{
		AccessKeyID:     value.AccessKeyID,
		SecretAccessKey: value.SecretAccessKey,
		SessionToken:    value.SessionToken,
		SignerType:      credentials.SignatureV4,
	}, err
}
