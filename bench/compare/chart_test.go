package main

import (
	"encoding/xml"
	"slices"
	"testing"
)

func TestChartShowsTheFiguresOfTheTable(t *testing.T) {
	res := resultsOf(threeEntrants, []float64{1000, 2000, 4000}, []float64{400, 1000, 1200}, []float64{600, 900, 2000})
	var svg struct {
		Texts []string `xml:"text"`
		Rects []struct {
			Width string `xml:"width,attr"`
		} `xml:"rect"`
	}
	if err := xml.Unmarshal([]byte(chart([]testCase{threeEntrants}, res, mainMetrics[0])), &svg); err != nil {
		t.Fatal(err)
	}
	want := []string{"etcd's raft", "This library, raftwal", "1,024 clients", "2,000", "800", "1,000"}
	if !slices.Equal(svg.Texts[2:], want) || svg.Rects[1].Width != "135" || svg.Rects[2].Width != "54" {
		t.Errorf("the chart has the texts %q and the widths %v", svg.Texts, svg.Rects)
	}
}
