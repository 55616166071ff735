package need

import "os"

// Importing this package hides the developer's settings for raftctl and kv from the tests. A child
// process keeps the variables, because its test has set them.
func init() {
	const isClean = "RAFT_TEST_CLEAN_ENVIRONMENT"
	if os.Getenv(isClean) != "" {
		return
	}
	for _, name := range []string{"RAFTCTL_TLS", "RAFTCTL_TOKEN_FILE", "KV_FLAGS"} {
		_ = os.Unsetenv(name) // fails only for an invalid name
	}
	_ = os.Setenv(isClean, "1")
}
