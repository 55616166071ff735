//go:build !extensions

package main

// hasExtensions is false in a build for hashicorp/raft, which has only the common API.
const hasExtensions = false

var extensions []history

func (s *service) openWithAddedAPI() error { panic("hashicorp/raft has no added API") }

func (s *service) checkReady() error { return nil }

func matchesNoEffect(error) bool { return false }
