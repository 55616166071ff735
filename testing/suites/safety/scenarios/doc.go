// This program runs a Raft library through scenarios that are known to break some
// implementations. Each scenario is a function that names the hazard and builds the smallest
// setup that triggers it. It decides whether the library is safe from the FSM's state, the
// stores' content and the answers. The program uses only the API that hashicorp/raft v1.7.3
// and this library share, so that one source tests both.
//
// Most scenarios have one real server. The other servers are scripted peers, which reach it
// through this package's own network.
//
// The program also has histories of what operators and clients ordinarily do (history.go). They
// use whole servers, mostly in virtual time. The build tag extensions adds the scenarios and
// histories that need API which hashicorp/raft v1.7.3 lacks.
//
// The player (player.go) plays a line of package words on the same network, disks and deployment.
// Its servers run a service (service.go) with the habits that the line names.
//
// A process runs one scenario and exits, so nothing here cleans up.
package main
