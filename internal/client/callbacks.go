package client

import "log/slog"

// CallRecovering runs an interceptor or a callback of the application, and logs a panic in it.
func CallRecovering(logger *slog.Logger, fn func()) { CallOnRecords(logger, nil, fn) }

// CallOnRecords is CallRecovering for code that is given records. After a panic, it calls locate to log where they are.
func CallOnRecords(logger *slog.Logger, locate func() Spans, fn func()) {
	defer func() {
		v := recover()
		if v == nil {
			return
		}
		if locate != nil {
			logger = logger.With("records", locate().String())
		}
		logger.Error("interceptor or callback panicked", "panic", v)
	}()
	fn()
}

// InterceptDeliveries passes the records of a queue's deliveries to each OnConsume, and keeps the changes that the interceptors
// make. recordOf returns the record inside a delivery, and locate returns a record's topic, partition and offset.
func InterceptDeliveries[Delivery, Record any, Interceptor interface{ OnConsume([]Record) }](
	logger *slog.Logger, interceptors []Interceptor, deliveries []Delivery, recordOf func(Delivery) *Record,
	locate func(*Record) (string, int32, int64),
) {
	if len(interceptors) == 0 || len(deliveries) == 0 {
		return
	}
	records := make([]Record, len(deliveries))
	for i, d := range deliveries {
		records[i] = *recordOf(d)
	}
	spans := func() Spans { return SpansOf(records, locate) }
	for _, interceptor := range interceptors {
		CallOnRecords(logger, spans, func() { interceptor.OnConsume(records) })
	}
	for i, d := range deliveries {
		*recordOf(d) = records[i]
	}
}
