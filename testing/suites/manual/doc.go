// Package manual contains only tests. They follow the manual as a reader would: they build the
// services of the guides, run the procedures on processes of examples/kv, with certificates and with
// a secret, and run the Kubernetes manifest under a simulated kubelet. site_test.go lists what they
// substitute.
package manual
