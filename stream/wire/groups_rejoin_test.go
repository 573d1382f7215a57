package wire

import "testing"

// A join that has only a subscription gets a code after which the client joins in full. It adds no member, because it
// lacks the instance id.
func TestAnswersToPartialJoin(t *testing.T) {
	onEitherBroker(t, func(d *dialogue) {
		onlyTopics := func(r *beatRequest) { r.SubscribedTopicNames = []string{"t"} }
		d.want(d.beat("a", onlyTopics), "FENCED_MEMBER_EPOCH", "INVALID_REQUEST")
		d.want(d.join("a", asInstance("i")), "[0 1 2 3]")
	})
}
