package wire

import (
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// Requests about ACLs, quotas and SCRAM users get the answers of a Kafka without security.
func TestNoSecurity(t *testing.T) {
	c := connect(t, newServer(t, nil))
	disabled := kerr.SecurityDisabled.Code
	kit.Eq(t, "describe", call[*kmsg.DescribeACLsResponse](c, &kmsg.DescribeACLsRequest{Version: 3}).ErrorCode, disabled)
	created := call[*kmsg.CreateACLsResponse](c,
		&kmsg.CreateACLsRequest{Version: 3, Creations: make([]kmsg.CreateACLsRequestCreation, 2)})
	kit.Eq(t, "create", created.Results[1].ErrorCode, disabled)
	deleted := call[*kmsg.DeleteACLsResponse](c,
		&kmsg.DeleteACLsRequest{Version: 3, Filters: make([]kmsg.DeleteACLsRequestFilter, 1)})
	kit.Eq(t, "delete", deleted.Results[0].ErrorCode, disabled)

	quotas := call[*kmsg.DescribeClientQuotasResponse](c, &kmsg.DescribeClientQuotasRequest{Version: 1})
	kit.Eq(t, "no quotas", quotas.ErrorCode == 0 && quotas.Entries != nil && len(quotas.Entries) == 0, true)

	request := &kmsg.DescribeUserSCRAMCredentialsRequest{}
	users := call[*kmsg.DescribeUserSCRAMCredentialsResponse](c, request)
	kit.Eq(t, "no users", users.ErrorCode == 0 && len(users.Results) == 0, true)
	request.Users = []kmsg.DescribeUserSCRAMCredentialsRequestUser{{Name: "ada"}}
	users = call[*kmsg.DescribeUserSCRAMCredentialsResponse](c, request)
	kit.Eq(t, "one user", users.Results[0].ErrorCode, kerr.ResourceNotFound.Code)
}
