package main

import "testing"

// The topics commands print the same on a closed directory and through the socket, and say what is missing without one.
func TestTopics(t *testing.T) { transcripts(t, "topics", fillOrders) }
