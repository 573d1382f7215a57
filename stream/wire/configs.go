package wire

var configAPIs = []api{}
