package wire

var groupAPIs = []api{}
