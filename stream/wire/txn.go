package wire

var txnAPIs = []api{}
