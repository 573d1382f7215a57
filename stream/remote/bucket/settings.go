package bucket

import (
	"errors"
	"net/http"
	"regexp"
	"slices"
	"strings"

	"github.com/aws/aws-sdk-go-v2/aws/retry"
	"github.com/aws/smithy-go"
)

// transientCodes are the error codes of temporary faults, although a service may send them with the status 400. The SDK has further ones,
// for throttling and timeouts.
var transientCodes = []string{
	// The upload was damaged or cut short on its way.
	"BadDigest", "InvalidDigest", "CrcMismatch", "XAmzContentSHA256Mismatch", "XAmzContentChecksumMismatch", "IncompleteBody",
	"ConnectionClosedByRequester",
	// The service, or the KMS behind it, is in trouble.
	"InternalError", "XMinioBackendDown", "KeyUnavailableException", "DependencyTimeoutException", "KMSInternalException",
	// The bucket is full, or a token is due.
	"XMinioAdminBucketQuotaExceeded", "QuotaExceeded", "TokenRefreshRequired",
}

// isTransient reports whether a fault ends by itself. Amazon puts "KMS." before the codes of that service.
func isTransient(sent smithy.APIError) bool {
	code := strings.TrimPrefix(sent.ErrorCode(), "KMS.")
	if code == "KMSInvalidStateException" { // also the code for a key store outside Amazon that does not answer
		return aboutKeyStore.MatchString(sent.ErrorMessage())
	}
	_, isThrottling := retry.DefaultThrottleErrorCodes[code]
	_, isTimeout := retry.DefaultRetryableErrorCodes[code]
	return isThrottling || isTimeout || slices.Contains(transientCodes, code)
}

// isRefusal reports whether the service has said that it takes no such request. A status alone does not say so, since a proxy may
// send any while the service is down.
func isRefusal(err error) bool {
	sent, ok := errors.AsType[smithy.APIError](err)
	if !ok || isTransient(sent) {
		return false
	}
	status := statusOf(err)
	// For a response without a code, the SDK makes one of the status.
	if sent.ErrorMessage() == http.StatusText(status) || sent.ErrorCode() == "UnknownError" {
		return false
	}
	switch status {
	case http.StatusBadRequest, http.StatusMethodNotAllowed, http.StatusNotImplemented:
		return true
	case http.StatusNotFound:
		return sent.ErrorCode() == "kms:KeyNotFound" // MinIO's
	}
	return false
}

// Services share few codes, and give general ones to many causes. So their words decide which setting an error names.
var (
	aboutEncryption   = regexp.MustCompile(`(?i)kms|encrypt`)
	aboutKeyRights    = regexp.MustCompile(`kms:|KMS`) // a refusal of any right may quote the names of the bucket and the role
	aboutKeyStore     = regexp.MustCompile(`(?i)key store|retry`)
	aboutStorageClass = regexp.MustCompile(`(?i)storage.?class`)
	aboutRegion       = regexp.MustCompile(`(?i)region|LocationConstraint`)
	aboutConditions   = regexp.MustCompile(`(?i)If-None-Match|conditional`)
	aboutPrefix       = regexp.MustCompile(`InvalidObjectName|InvalidResourceName|KeyTooLong|InvalidURI`)
)

// wordsOf returns the code and the message that the service has sent, or "".
func wordsOf(err error) string {
	if sent, ok := errors.AsType[smithy.APIError](err); ok {
		return sent.ErrorCode() + ": " + sent.ErrorMessage()
	}
	return ""
}

// refusedSetting names the setting that a refusal is about.
func (s *store) refusedSetting(words string) string {
	switch {
	case aboutEncryption.MatchString(words):
		return s.encryptionSetting()
	case aboutStorageClass.MatchString(words):
		return "the bucket's storage class"
	case aboutRegion.MatchString(words):
		return "the region " + s.client.Options().Region + ": set region= and endpoint= in the URL"
	case aboutConditions.MatchString(words):
		return "If-None-Match, so it cannot fence; see ?unfenced"
	case aboutPrefix.MatchString(words):
		return "the URL's prefix"
	case s.sse != "":
		return "a setting of the URL or the bucket, perhaps " + s.encryptionSetting()
	}
	return "a setting of the URL or the bucket"
}

func (s *store) encryptionSetting() string {
	switch {
	case s.kmsKey != "" && s.google && !googleKeyName.MatchString(s.kmsKey):
		return "the URL's kms-key, which needs the form projects/P/locations/L/keyRings/R/cryptoKeys/K"
	case s.kmsKey != "":
		return "the URL's kms-key, or the key of a stored object"
	case s.sse != "" && !s.google:
		return "the URL's sse=" + s.sse + ", or the key of a stored object"
	}
	return "the bucket's KMS key, or that of a stored object"
}

// lacksConditions reports whether the error of a conditional upload says that the service has no such thing. One without a KMS has the
// same status for a request to encrypt.
func lacksConditions(err error) bool {
	return statusOf(err) == http.StatusNotImplemented && !aboutEncryption.MatchString(wordsOf(err))
}
