package streamtest_test

import (
	"context"
	"errors"
	"net"
	"os"
	"syscall"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// The service under test may run as another user, as in a container.
func TestKafkaAdmitsOtherUsers(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("only root can give a socket away")
	}
	const otherUser = 65534
	dialer := net.Dialer{ControlContext: func(_ context.Context, _, _ string, socket syscall.RawConn) error {
		var err error
		return errors.Join(socket.Control(func(fd uintptr) { err = syscall.Fchown(int(fd), otherUser, -1) }), err)
	}}
	broker := streamtest.Kafka(t)
	client := kit.Must(cluster.Connect(t.Context(), []string{broker.Addr}, &cluster.Options{Dial: dialer.DialContext}))(t)
	kit.Check(t, client.Close())
}
