package main

import (
	"debug/buildinfo"
	"fmt"
	"os/exec"
	"regexp"
	"runtime"
	"strings"
)

var (
	names   = [2]string{"detcd", "etcd"}
	colours = [2]string{"#0969da", "#8c959f"}
)

// rows are the lines of the table. The chart has those with a title.
var rows = []struct {
	name, title, unit string
	decimals          int
	of                func(figures) float64
}{
	{"CPU of the three members", "CPU", "cores", 2, func(f figures) float64 { return f.cores }},
	{"their memory (PSS)", "memory", "MB", 0, func(f figures) float64 { return f.megabytes }},
	{"the API server's calls to the store, mean", "mean store call", "ms", 1, func(f figures) float64 { return f.storeMean }},
	{"the same, p99 by its histogram", "", "ms", 1, func(f figures) float64 { return f.storeP99 }},
	{"writes to the API server, p99", "p99 of API writes", "ms", 1, func(f figures) float64 { return f.apiP99 }},
	{"CPU of the whole machine", "", "cores", 2, func(f figures) float64 { return f.machineCores }},
}

// version returns the last version number that a program prints before that of Go. detcd prints etcd's, and then its own.
func version(binary string) string {
	output, err := exec.Command(binary, "--version").Output()
	own, _, _ := strings.Cut(string(output), "Go Version")
	found := regexp.MustCompile(`\d+\.\d+\.\d+`).FindAllString(own, -1)
	if err != nil || found == nil {
		fail("%s --version prints no version: %v", binary, err)
	}
	last := found[len(found)-1]
	// Kubernetes knows its version only if its own scripts have built it.
	if built, err := buildinfo.ReadFile(binary); err == nil && last == "0.0.0" {
		return built.Main.Version
	}
	return last
}

func table(results [2]figures, apiserver string, stores [2]string) string {
	var text strings.Builder
	fmt.Fprintf(&text, "- %d cores; kube-apiserver %s, detcd %s, etcd %s\n", runtime.NumCPU(), version(apiserver), version(stores[0]), version(stores[1]))
	fmt.Fprintf(&text, "- for each store %d turns of %s, with %d writes\n\n", turns, leaseInterval, results[0].writes)
	text.WriteString("| measure | detcd | etcd | ratio |\n|---|---:|---:|---:|\n")
	for _, row := range rows {
		ours, theirs := row.of(results[0]), row.of(results[1])
		fmt.Fprintf(&text, "| %s, %s | %.*f | %.*f | %.2f |\n", row.name, row.unit, row.decimals, ours, row.decimals, theirs, ours/theirs)
	}
	return text.String()
}

// barChart returns an SVG with a pair of bars for each measure. All bars begin at zero.
func barChart(results [2]figures) string {
	const left, longest, pairHeight, barHeight = 170, 400.0, 56, 20
	var bars strings.Builder
	top := 44
	for _, row := range rows {
		if row.title == "" {
			continue
		}
		fmt.Fprintf(&bars, "<text x='%d' y='%d' text-anchor='end'>%s</text>\n", left-12, top+barHeight+5, row.title)
		for i, result := range results {
			width := longest * row.of(result) / max(row.of(results[0]), row.of(results[1]))
			y := top + i*(barHeight+2)
			fmt.Fprintf(&bars, "<rect x='%d' y='%d' width='%.0f' height='%d' fill='%s'/>\n", left, y, width, barHeight, colours[i])
			fmt.Fprintf(&bars, "<text x='%.0f' y='%d'>%s %.*f %s</text>\n", left+width+8, y+15, names[i], row.decimals, row.of(result), row.unit)
		}
		top += pairHeight
	}
	return fmt.Sprintf(`<svg xmlns='http://www.w3.org/2000/svg' width='720' height='%d' font-family='sans-serif' font-size='14' fill='#1f2328'>
<rect width='100%%' height='100%%' fill='#fff'/>
<text x='16' y='26' font-weight='bold'>Three members under kube-apiserver with %d nodes. Shorter is better.</text>
%s</svg>
`, top, nodes, bars.String())
}
