package realminio

import (
	"errors"
	"os"
	"strings"
)

// The server's credentials.
const (
	AccessKey = "runnel-test"
	SecretKey = "runnel-test-secret"
)

// SetEnvironment gives the AWS SDK in this process and its children the server's credentials, and nothing else: no
// shared files, and no lookup of roles. So a URL with an endpoint reaches no other address. Tests with a fake server call
// it too, in TestMain.
func SetEnvironment() error {
	var err error
	for _, variable := range os.Environ() {
		if name, _, _ := strings.Cut(variable, "="); strings.HasPrefix(name, "AWS_") {
			err = errors.Join(err, os.Unsetenv(name))
		}
	}
	for name, value := range map[string]string{
		"AWS_ACCESS_KEY_ID":           AccessKey,
		"AWS_SECRET_ACCESS_KEY":       SecretKey,
		"AWS_EC2_METADATA_DISABLED":   "true",
		"AWS_CONFIG_FILE":             os.DevNull,
		"AWS_SHARED_CREDENTIALS_FILE": os.DevNull,
	} {
		err = errors.Join(err, os.Setenv(name, value))
	}
	return err
}
