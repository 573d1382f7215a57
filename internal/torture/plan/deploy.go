package plan

// Deploy tells the service to stop, and serves it until it has. streamtest.Fault explains it.
const Deploy Kind = "deploy"

// Poll is the time in which the service handles its first input. It may send no request between two records, so a Deploy also comes by the
// clock. The mark is the millisecond since the Fetch. The first is just before the response, for a service that does not leave its poll at
// a signal.
const Poll Step = "Poll"

// Refetch is the first Fetch for the input after the one that has got some. franz-go and the Java client send it when they hand over the
// records, however busy the machine is. Its only mark is 1.
const Refetch Step = "Refetch"

// pollMarks have to come after the client has handed over the records, and before the service has begun the last. They are spread widely,
// since most clients show neither moment.
var pollMarks = []int64{1, 10, 100}
