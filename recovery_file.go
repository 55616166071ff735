package raft

import "github.com/hashicorp/raft/internal/serverlist"

// This file reads the configuration files that operators write by hand for [RecoverCluster].

// ReadPeersJSON reads a configuration from a file in the legacy form, a JSON array
// of addresses. All servers are voters and their IDs are their addresses, as with
// protocol versions below 3.
func ReadPeersJSON(path string) (Configuration, error) {
	return readServers(path, `an address, like "10.0.0.1:8300"`, func(address ServerAddress) Server { return Server{Voter, ServerID(address), address} })
}

// ReadConfigJSON reads a configuration from a file that holds a JSON array of
// objects:
//
//	[
//	  {"id": "node-a", "address": "10.0.0.1:8300"},
//	  {"id": "node-b", "address": "10.0.0.2:8300", "non_voter": true}
//	]
//
// IDs and addresses are taken as they are written, since only the service and its transport know their form.
func ReadConfigJSON(path string) (Configuration, error) {
	type server struct {
		ID       ServerID      `json:"id"`
		Address  ServerAddress `json:"address"`
		NonVoter bool          `json:"non_voter"`
	}
	return readServers(path, `an object, like {"id": "node-a", "address": "10.0.0.1:8300"}`, func(s server) Server {
		if s.NonVoter {
			return Server{Nonvoter, s.ID, s.Address}
		}
		return Server{Voter, s.ID, s.Address}
	})
}

// readServers reads a file with an array of servers, each of the type T. form describes a valid element, for error messages.
func readServers[T any](path, form string, server func(T) Server) (Configuration, error) {
	var c Configuration
	err := serverlist.ReadFile(path, form, func(all []T) (int, error) {
		for _, s := range all {
			c.Servers = append(c.Servers, server(s))
		}
		return findInvalidServer(c, true)
	})
	if err != nil {
		return Configuration{}, err
	}
	return c, nil
}
