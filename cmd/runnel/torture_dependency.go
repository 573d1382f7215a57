package main

import (
	"errors"
	"fmt"
	"net"
	"regexp"
	"slices"
	"strings"
)

// parseDependencies reads the values of --dependency. Package torture checks the names and the addresses.
func parseDependencies(values []string) (map[string]string, error) {
	addrs := map[string]string{}
	for _, value := range values {
		name, addr, _ := strings.Cut(value, "=")
		switch {
		case addr == "" || strings.Contains(name, ":"): // the value is not shown, since a URL may have a password
			return nil, errors.New("--dependency needs a name and an address, as in db=127.0.0.1:5432")
		case name == "broker" || name == "dir":
			return nil, fmt.Errorf("--dependency cannot have the name %s, since {%s} means something else", name, name)
		case addrs[name] != "":
			return nil, fmt.Errorf("--dependency has the name %q twice", name)
		}
		addrs[name] = addr
	}
	return addrs, nil
}

// dependencyPlaceholders returns the arguments of strings.NewReplacer for the addresses of dependencies.
func dependencyPlaceholders(addrs map[string]string) (pairs []string) {
	for name, addr := range addrs {
		host, port, _ := net.SplitHostPort(addr) // it has been checked
		pairs = append(pairs, "{"+name+"}", addr, "{"+name+".host}", host, "{"+name+".port}", port)
	}
	return pairs
}

var placeholder = regexp.MustCompile(`\{[a-z][a-z0-9_.]*\}`)

// unknownPlaceholders returns what looks like a placeholder in the service's arguments, but is none.
func unknownPlaceholders(args []string, addrs map[string]string) []string {
	known := append(dependencyPlaceholders(addrs), "{broker}", "{dir}")
	found := placeholder.FindAllString(strings.Join(args, " "), -1)
	return slices.DeleteFunc(found, func(text string) bool { return slices.Contains(known, text) })
}

func dependencyVariable(name string) string { return "RUNNEL_DEPENDENCY_" + strings.ToUpper(name) }

// dependencyEnvironment returns the variables with the addresses of dependencies.
func dependencyEnvironment(addrs map[string]string) (env []string) {
	for name, addr := range addrs {
		env = append(env, dependencyVariable(name)+"="+addr)
	}
	return env
}
