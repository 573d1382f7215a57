package wire

var adminAPIs = []api{}
