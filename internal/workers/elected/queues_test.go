package elected

// WrapCluster precedes the first use of the queues.
func (qs *Queues) WrapCluster(wrap func(Cluster) Cluster) {
	qs.options.Cluster = wrap(qs.options.Cluster)
}
