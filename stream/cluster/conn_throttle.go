package cluster

import (
	"log/slog"
	"net"
	"strconv"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

const throttleLogInterval = time.Minute

// throttleLog logs a warning when a broker throttles the client, at most once per throttleLogInterval. Without the warning, a quota
// shows only as calls that are slow or time out.
type throttleLog struct {
	options *Options // of its client
	mu      struct {
		sync.Mutex
		toldAt time.Time
	}
}

// OnBrokerThrottle implements kgo.HookBrokerThrottle.
func (l *throttleLog) OnBrokerThrottle(broker kgo.BrokerMetadata, delay time.Duration, _ bool) {
	l.mu.Lock()
	isNews := time.Since(l.mu.toldAt) >= throttleLogInterval
	if isNews {
		l.mu.toldAt = time.Now()
	}
	l.mu.Unlock()
	if isNews {
		l.options.Logger.Warn("the cluster throttles this client, which exceeds a quota", slog.String("client_id", l.options.ClientID),
			slog.String("broker", net.JoinHostPort(broker.Host, strconv.Itoa(int(broker.Port)))), slog.Duration("delay", delay))
	}
}
