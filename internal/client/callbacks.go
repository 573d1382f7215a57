package client

import "log/slog"

// CallRecovering runs an interceptor or a callback of the application, and logs a panic in it.
func CallRecovering(logger *slog.Logger, fn func()) {
	defer func() {
		if v := recover(); v != nil {
			logger.Error("interceptor or callback panicked", "panic", v)
		}
	}()
	fn()
}

// InterceptDeliveries passes the records of a queue's deliveries to each OnConsume, and keeps the changes that they
// make. recordOf returns the record inside a delivery.
func InterceptDeliveries[Delivery, Record any, Interceptor interface{ OnConsume([]Record) }](
	logger *slog.Logger, interceptors []Interceptor, deliveries []Delivery, recordOf func(Delivery) *Record,
) {
	if len(interceptors) == 0 || len(deliveries) == 0 {
		return
	}
	records := make([]Record, len(deliveries))
	for i, d := range deliveries {
		records[i] = *recordOf(d)
	}
	for _, interceptor := range interceptors {
		CallRecovering(logger, func() { interceptor.OnConsume(records) })
	}
	for i, d := range deliveries {
		*recordOf(d) = records[i]
	}
}
