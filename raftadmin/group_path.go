package raftadmin

import (
	"encoding/hex"
	"net/url"
	"strings"
	"unicode"
)

// This file maps the names of groups to paths below a HostHandler, and back.

const (
	groupsPath    = "groups"
	hexGroupsPath = "groups-hex"
)

// groupPath returns the escaped path of a group's routes. Proxies and routers decode slashes, resolve dots and refuse
// control characters, so such names are written in hexadecimal.
func groupPath(name string) string {
	if name == "." || name == ".." || strings.Contains(name, "/") || strings.ContainsFunc(name, unicode.IsControl) {
		return hexGroupsPath + "/" + hex.EncodeToString([]byte(name)) + "/"
	}
	return groupsPath + "/" + url.PathEscape(name) + "/"
}

// groupIn returns the group that the escaped path of a request names before its last element.
func groupIn(escapedPath string) (name string, isFound bool) {
	path := strings.Split(escapedPath, "/")
	if len(path) < 3 {
		return "", false
	}
	switch kind, element := path[len(path)-3], path[len(path)-2]; kind {
	case groupsPath:
		name, err := url.PathUnescape(element)
		return name, err == nil
	case hexGroupsPath:
		decoded, err := hex.DecodeString(element)
		if err != nil {
			return "", true // no group has this name
		}
		return string(decoded), true
	}
	return "", false
}
