package plan

// Deploy tells the service to stop, and serves it until it has. streamtest.Fault explains it.
const Deploy Kind = "deploy"

// Poll is the time in which the service handles its first input. It may send no request between two records, so a Deploy also comes by the
// clock. The mark is the millisecond since the Fetch. The first is just before the response, for a service that does not leave its poll at
// a signal.
const Poll Step = "Poll"

// pollMarks have to come after the client has handed over the records, and before the service has begun the last. They are spread widely,
// since no request shows either moment.
var pollMarks = []int64{1, 3, 20, 100}
