package wire

var offsetAPIs = []api{}
