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

// groupPath returns the escaped URL path of a group's routes. A name with slashes, dot segments or
// control characters is written in hexadecimal, because proxies and routers would rewrite or refuse
// it.
func groupPath(name string) string {
	if name == "." || name == ".." || strings.Contains(name, "/") || strings.ContainsFunc(name, unicode.IsControl) {
		return hexGroupsPath + "/" + hex.EncodeToString([]byte(name)) + "/"
	}
	return groupsPath + "/" + url.PathEscape(name) + "/"
}

// groupIn extracts the group's name from the escaped path of a request, which ends in
// groups/NAME/ROUTE or groups-hex/HEX/ROUTE.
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
			return "", true // invalid hexadecimal: return the empty name, which matches no group
		}
		return string(decoded), true
	}
	return "", false
}
