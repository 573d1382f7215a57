package wire

import (
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// securityAPIs answer as a Kafka cluster does that has no authorizer, no quotas and no stored SCRAM users. Tools such as
// MirrorMaker expect these answers, and report a request that is not served as a failure.
var securityAPIs = []api{
	handler(0, 3, (*conn).describeACLs),
	handler(0, 3, (*conn).createACLs),
	handler(0, 3, (*conn).deleteACLs),
	handler(0, 1, (*conn).describeClientQuotas),
	handler(0, 0, (*conn).describeUserSCRAMCredentials),
}

const noACLs = "this broker has no access control lists"

func (*conn) describeACLs(_ *kmsg.DescribeACLsRequest, resp *kmsg.DescribeACLsResponse) {
	resp.ErrorCode, resp.ErrorMessage = kerr.SecurityDisabled.Code, new(noACLs)
}

func (*conn) createACLs(req *kmsg.CreateACLsRequest, resp *kmsg.CreateACLsResponse) {
	refused := kmsg.CreateACLsResponseResult{ErrorCode: kerr.SecurityDisabled.Code, ErrorMessage: new(noACLs)}
	for range req.Creations {
		resp.Results = append(resp.Results, refused)
	}
}

func (*conn) deleteACLs(req *kmsg.DeleteACLsRequest, resp *kmsg.DeleteACLsResponse) {
	refused := kmsg.DeleteACLsResponseResult{ErrorCode: kerr.SecurityDisabled.Code, ErrorMessage: new(noACLs)}
	for range req.Filters {
		resp.Results = append(resp.Results, refused)
	}
}

// describeClientQuotas returns an empty list. Options.ProduceRate and FetchRate are not listed, just as Kafka does not list its
// static defaults.
func (*conn) describeClientQuotas(_ *kmsg.DescribeClientQuotasRequest, resp *kmsg.DescribeClientQuotasResponse) {
	resp.Entries = []kmsg.DescribeClientQuotasResponseEntry{} // null is for errors
}

func (*conn) describeUserSCRAMCredentials(
	req *kmsg.DescribeUserSCRAMCredentialsRequest, resp *kmsg.DescribeUserSCRAMCredentialsResponse,
) {
	seen := seenSet[string]{}
	for _, user := range req.Users {
		if seen.first(user.Name) {
			resp.Results = append(resp.Results, kmsg.DescribeUserSCRAMCredentialsResponseResult{
				User: user.Name, ErrorCode: kerr.ResourceNotFound.Code, ErrorMessage: new("this broker stores no SCRAM users"),
			})
		}
	}
}
