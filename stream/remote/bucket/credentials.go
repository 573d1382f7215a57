package bucket

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"sync"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/credentials/processcreds"
	"github.com/aws/smithy-go"
	smithyhttp "github.com/aws/smithy-go/transport/http"
)

const (
	// renewalLead is how long before their expiry credentials are renewed. Short-lived ones are renewed after half of their life. The
	// service judges them by its own clock, and may do so at the end of an upload.
	renewalLead = 15 * time.Minute
	// renewalPause is the least time between two renewals of credentials that still work.
	renewalPause = 10 * time.Second
)

// renewingCredentials renews a role's credentials early and in the background, so that an outage of the token service delays no request.
// It turns the errors of its provider into a credentialsError.
type renewingCredentials struct {
	provider aws.CredentialsProvider
	mu       struct {
		sync.Mutex
		current    aws.Credentials
		renewAt    time.Time
		isRenewing bool
		hasWorked  bool
	}
}

func (r *renewingCredentials) Retrieve(ctx context.Context) (aws.Credentials, error) {
	r.mu.Lock()
	current := r.mu.current
	isValid := current.HasKeys() && !current.Expired()
	if isValid && current.CanExpire && !r.mu.isRenewing && !time.Now().Before(r.mu.renewAt) {
		r.mu.isRenewing = true
		go r.renew()
	}
	r.mu.Unlock()
	if isValid {
		return current, nil
	}
	credentials, err := r.fetch(ctx)
	if failure, ok := errors.AsType[*credentialsError](err); ok && failure.isOutage {
		if prolonged, ok := r.prolong(); ok {
			return prolonged, nil
		}
	}
	return credentials, err
}

// prolong extends the expiry of credentials that cannot be renewed, so that the service decides whether they still work. The credentials
// of an EC2 instance work for hours after the expiry that the SDK gives them.
func (r *renewingCredentials) prolong() (_ aws.Credentials, ok bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.mu.current.Expires.IsZero() { // there are none, or the service has refused them
		return aws.Credentials{}, false
	}
	r.mu.current.Expires = time.Now().Add(renewalLead)
	return r.mu.current, true
}

func (r *renewingCredentials) renew() {
	ctx, cancel := context.WithTimeout(context.Background(), responseTimeout)
	defer cancel()
	r.invalidate()
	_, _ = r.fetch(ctx) // requests get the error once the credentials have ended

	r.mu.Lock()
	defer r.mu.Unlock()
	r.mu.isRenewing = false
	if earliest := time.Now().Add(renewalPause); r.mu.renewAt.Before(earliest) {
		r.mu.renewAt = earliest
	}
}

// invalidate makes the SDK's cache ask its source again.
func (r *renewingCredentials) invalidate() {
	if cache, ok := r.provider.(*aws.CredentialsCache); ok {
		cache.Invalidate()
	}
}

// discard drops credentials that the service has called expired, and reports whether they can be renewed.
func (r *renewingCredentials) discard() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !r.mu.current.CanExpire {
		return false
	}
	r.mu.current.Expires = time.Time{}
	r.invalidate()
	return true
}

func (r *renewingCredentials) fetch(ctx context.Context) (aws.Credentials, error) {
	credentials, err := r.provider.Retrieve(ctx)
	r.mu.Lock()
	defer r.mu.Unlock()
	if err == nil {
		r.mu.hasWorked = true
		r.mu.current = credentials
		r.mu.renewAt = credentials.Expires.Add(-min(renewalLead, time.Until(credentials.Expires)/2))
		return credentials, nil
	}
	failure := &credentialsError{cause: err.Error(), isOutage: isOutage(err, r.mu.hasWorked)}
	if _, ok := errors.AsType[*processcreds.ProviderError](err); ok {
		// The SDK's error repeats what the program has printed, which may be a key.
		failure.cause = "the profile's credential_process has failed, or its output is invalid"
	}
	return aws.Credentials{}, failure
}

// isOutage reports whether a provider's error may be temporary. On a machine without any credentials, the SDK's search ends at the
// metadata service, so a failure to reach that service is an outage only if the provider has worked before.
func isOutage(err error, hasWorked bool) bool {
	status := statusOf(err)
	if status == http.StatusUnauthorized || status == http.StatusForbidden {
		return false
	}
	if hasWorked || status == http.StatusTooManyRequests || status >= http.StatusInternalServerError {
		return true
	}
	_, isUnreachable := errors.AsType[*smithyhttp.RequestSendError](err)
	operation, _ := errors.AsType[*smithy.OperationError](err)
	return isUnreachable && operation != nil && operation.ServiceID != "ec2imds"
}

// credentialsError keeps only the text of its cause, so that a response of another service is not taken for the bucket's.
type credentialsError struct {
	cause    string
	isOutage bool
}

func (e *credentialsError) Error() string {
	if e.isOutage {
		return fmt.Sprintf("cannot fetch credentials (%s)", e.cause)
	}
	return fmt.Sprintf("found no credentials; %s (%s)", credentialsHint, e.cause)
}
