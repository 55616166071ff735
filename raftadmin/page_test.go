package raftadmin

import (
	"html/template"
	"net/http/httptest"
	"regexp"
	"strings"
	"testing"

	"github.com/hashicorp/raft"
)

// The status page escapes HTML in IDs and errors, because these texts come from other servers.
func TestPageEscapes(t *testing.T) {
	c := healthy(3)
	const evil = `<script>alert("1")</script>`
	for i := range c {
		c.change(i+1, func(s *raft.Status) {
			s.Members[0].ID, s.Leader.Reason = evil, evil
		})
	}
	c.change(1, func(s *raft.Status) { s.ID, s.StoreError, s.Role = evil, evil, evil })
	w := httptest.NewRecorder()
	servePage(w, clusterTemplate, newPage(judge(c, now)))
	b := w.Body
	if strings.Contains(b.String(), "<script>") || !strings.Contains(b.String(), "&lt;script&gt;") {
		t.Errorf("the page does not escape a script in a server's status:\n%s", b)
	}
}

// The table has each server's address, highlights the server that serves the page, and stands
// before the cluster's ID and release.
func TestPageShowsAddressesFirst(t *testing.T) {
	report := judge(healthy(2), now)
	report.Cluster, report.Group = 7, "g1"
	report.Servers[0].Address, report.Servers[1].Address = "one:7000", "two:7000"
	ofCluster := newPage(report)
	ofCluster.Self = "n2"
	hosts := &hostsReport{Hosts: []hostVerdict{{ID: "n1", Address: "one:7000"}, {ID: "n2", Address: "two:7000"}}}
	const table = `.* n1 one:7000 .* n2 two:7000 this page .*`
	for _, tt := range []struct {
		template *template.Template
		content  any
		want     string
	}{
		{clusterTemplate, ofCluster, `This is the page of n2\. The group is g1\.` + table + `The cluster&#39;s ID is .* Library release`},
		{hostTemplate, hostPage{hostsReport: hosts, ID: "n2", Releases: "Library release: 17."}, `This is the page of n2\.` + table + `Library release`},
	} {
		w := httptest.NewRecorder()
		servePage(w, tt.template, tt.content)
		text := regexp.MustCompile(`(<[^>]*>|\s)+`).ReplaceAllString(w.Body.String(), " ")
		if !regexp.MustCompile(tt.want).MatchString(text) || strings.Contains(text, "one:7000 this page") {
			t.Errorf("the page does not match %s, or marks two servers:\n%s", tt.want, text)
		}
	}
}
