package main

import (
	"encoding/json"
	"fmt"
	"net/http"
	"strconv"
	"time"
)

// suite has the checks of one cluster. Its name keeps its namespaces and its API group apart from those of other suites.
type suite struct {
	*cluster
	name string
}

// kind is a kind of objects with the field `data`.
type kind struct {
	api, version, name, plural string
}

var configmaps = kind{"/api/v1", "v1", "ConfigMap", "configmaps"}

func (s *suite) widgets() kind {
	version := s.name + ".checks.test/v1"
	return kind{"/apis/" + version, version, "Widget", "widgets"}
}

func (k kind) object(name, value string) object {
	return object{APIVersion: k.version, Kind: k.name, Metadata: metadata{Name: name}, Data: map[string]string{"value": value}}
}

// namespace creates a namespace, and returns the path of a kind in it.
func (s *suite) namespace(purpose string, of kind) string {
	name := s.name + "-" + purpose + "-" + of.plural
	s.api.expect(http.StatusCreated, "POST", "/api/v1/namespaces",
		object{APIVersion: "v1", Kind: "Namespace", Metadata: metadata{Name: name}})
	return of.api + "/namespaces/" + name + "/" + of.plural
}

const definition = `{
	"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
	"metadata": {"name": "widgets.%[1]s"},
	"spec": {
		"group": "%[1]s", "scope": "Namespaced", "names": {"plural": "widgets", "kind": "Widget"},
		"versions": [{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": {
			"type": "object",
			"properties": {"data": {"type": "object", "additionalProperties": {"type": "string"}}}
		}}}]
	}
}`

func (s *suite) prepare() {
	for _, path := range []string{"/livez", "/readyz"} {
		if status, body := s.api.send("GET", path, nil); status != http.StatusOK || string(body) != "ok" {
			fail("GET %s: status %d: %s", path, status, body)
		}
	}
	group := json.RawMessage(fmt.Sprintf(definition, s.name+".checks.test"))
	s.api.expect(http.StatusCreated, "POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", group)
	eventually("widgets are served", time.Minute, func() bool {
		status, _ := s.api.send("GET", s.widgets().api+"/widgets", nil)
		return status == http.StatusOK
	})
}

type namedCheck struct {
	name string
	run  func()
}

func (s *suite) checks() []namedCheck {
	checks := []namedCheck{
		{"an event expires with its lease", s.eventExpires},
		{"the API server compacts the store, and what is older is gone", s.compacts},
	}
	for _, of := range []kind{configmaps, s.widgets()} {
		checks = append(checks,
			namedCheck{of.plural + " are listed in pages, and as they were", func() { s.lists(of) }},
			namedCheck{of.plural + " are watched from a version on", func() { s.watches(of) }},
			namedCheck{of.plural + " are changed, but not with an outdated version", func() { s.changes(of) }},
		)
	}
	return checks
}

func (s *suite) lists(of kind) {
	path := s.namespace("lists", of)
	for i := range 5 {
		s.api.expect(http.StatusCreated, "POST", path, of.object(fmt.Sprint("o", i), ""))
	}
	page := s.api.expect(http.StatusOK, "GET", path+"?limit=2", nil)
	version, names := page.Metadata.ResourceVersion, page.names()
	s.api.expect(http.StatusOK, "DELETE", path+"/o3", nil)
	s.api.expect(http.StatusCreated, "POST", path, of.object("o5", ""))
	for page.Metadata.Continue != "" {
		page = s.api.expect(http.StatusOK, "GET", path+"?limit=2&continue="+page.Metadata.Continue, nil)
		names += " | " + page.names()
	}
	if names != "o0 o1 | o2 o3 | o4" {
		fail("the pages are %s", names)
	}
	before := s.api.expect(http.StatusOK, "GET", path+"?resourceVersionMatch=Exact&resourceVersion="+version, nil)
	now := s.api.expect(http.StatusOK, "GET", path, nil)
	if before.names() != "o0 o1 o2 o3 o4" || now.names() != "o0 o1 o2 o4 o5" {
		fail("first there was %s, then %s", before.names(), now.names())
	}
}

func (s *suite) watches(of kind) {
	path := s.namespace("watches", of)
	version := s.api.expect(http.StatusOK, "GET", path, nil).Metadata.ResourceVersion
	live := s.api.watch(path, version)
	defer live.close()
	update := s.api.expect(http.StatusCreated, "POST", path, of.object("o", "1"))
	update.Data = map[string]string{"value": "2"}
	s.api.expect(http.StatusOK, "PUT", path+"/o", update)
	s.api.expect(http.StatusOK, "DELETE", path+"/o", nil)
	late := s.api.watch(path, version)
	defer late.close()
	for _, stream := range []*watch{live, late} {
		created := stream.expect("ADDED", "o")
		updated := stream.expect("MODIFIED", "o")
		deleted := stream.expect("DELETED", "o")
		if created.Data["value"] != "1" || updated.Data["value"] != "2" || deleted.Data["value"] != "2" {
			fail("the values are %v, %v and %v", created.Data, updated.Data, deleted.Data)
		}
		if !(created.version() < updated.version() && updated.version() < deleted.version()) {
			fail("the versions are %d, %d and %d", created.version(), updated.version(), deleted.version())
		}
	}
}

func (s *suite) changes(of kind) {
	path := s.namespace("changes", of)
	created := s.api.expect(http.StatusCreated, "POST", path, of.object("o", "1"))
	s.api.expect(http.StatusConflict, "POST", path, of.object("o", "again"))
	update := created
	update.Data = map[string]string{"value": "2"}
	s.api.expect(http.StatusOK, "PUT", path+"/o", update)
	s.api.expect(http.StatusConflict, "PUT", path+"/o", update)
	s.api.expect(http.StatusOK, "PATCH", path+"/o", map[string]any{"data": map[string]string{"patch": "3"}})
	stored := s.api.expect(http.StatusOK, "GET", path+"/o", nil)
	if stored.Data["value"] != "2" || stored.Data["patch"] != "3" {
		fail("the object has %v", stored.Data)
	}
	s.api.expect(http.StatusOK, "DELETE", path+"/o", nil)
	s.api.expect(http.StatusNotFound, "GET", path+"/o", nil)
}

func (s *suite) eventExpires() {
	events := kind{"/api/v1", "v1", "Event", "events"}
	path := s.namespace("expires", events)
	version := s.api.expect(http.StatusOK, "GET", path, nil).Metadata.ResourceVersion
	stream := s.api.watch(path, version)
	defer stream.close()
	event := events.object("e", "")
	event.Data = nil
	event.InvolvedObject = map[string]string{"namespace": s.name + "-expires-events"}
	begin := time.Now()
	s.api.expect(http.StatusCreated, "POST", path, event)
	s.api.expect(http.StatusOK, "GET", path+"/e", nil)
	stream.expect("ADDED", "e")
	stream.expect("DELETED", "e")
	s.api.expect(http.StatusNotFound, "GET", path+"/e", nil)
	// A new leader lets all leases begin anew.
	if lived := time.Since(begin); lived < eventTTL || lived > 4*eventTTL {
		fail("the event lived for %s instead of %s", lived, eventTTL)
	}
}

func (s *suite) compacts() {
	path := s.namespace("compacts", configmaps)
	for _, name := range []string{"a", "b"} {
		s.api.expect(http.StatusCreated, "POST", path, configmaps.object(name, ""))
	}
	page := s.api.expect(http.StatusOK, "GET", path+"?limit=1", nil)
	version := page.Metadata.ResourceVersion
	exact := path + "?resourceVersionMatch=Exact&resourceVersion=" + version
	s.api.expect(http.StatusOK, "GET", exact, nil)
	for _, member := range s.running() {
		eventually("the member compacted revision "+version, 12*compactionInterval, func() bool {
			return member.metric("etcd_debugging_mvcc_compact_revision") > page.version()
		})
	}
	s.api.expect(http.StatusGone, "GET", exact, nil)
	s.api.expect(http.StatusGone, "GET", path+"?limit=1&continue="+page.Metadata.Continue, nil)
	stream := s.api.watch(path, version)
	defer stream.close()
	if event := stream.next(); event.Type != "ERROR" || event.Object.Code != http.StatusGone {
		fail("a watch from version %s begins with %+v", version, event)
	}
}

// writesGoOn writes one object after another while a fault happens, and then for a moment. All of them must be stored, and
// a watch that began before must see them in order. A single write may fail at first, because the API server does not
// repeat it.
func (s *suite) writesGoOn(fault func()) {
	path := s.namespace("writes", configmaps)
	stream := s.api.watch(path, s.api.expect(http.StatusOK, "GET", path, nil).Metadata.ResourceVersion)
	defer stream.close()
	over, result, count := make(chan struct{}), make(chan failure), 0
	go func() {
		result <- catch(func() {
			for rest := 50; rest > 0; count++ {
				s.insist(path, strconv.Itoa(count))
				select {
				case <-over:
					rest--
				default:
				}
			}
		})
	}()
	reason := catch(fault)
	close(over)
	if written := <-result; written != "" || reason != "" {
		fail("%s%s", reason, written)
	}
	for i := range count {
		stream.expect("ADDED", strconv.Itoa(i))
	}
	if stored := s.api.expect(http.StatusOK, "GET", path, nil); len(stored.Items) != count {
		fail("%d of %d objects are stored", len(stored.Items), count)
	}
}

// insist creates an object. After an error it may exist already.
func (s *suite) insist(path, name string) {
	tries := 0
	var status int
	var answer []byte
	eventually("an object is created", startBound, func() bool {
		status, answer = s.api.send("POST", path, configmaps.object(name, ""))
		tries++
		if status != 0 && status < 500 && status != http.StatusCreated && (status != http.StatusConflict || tries == 1) {
			fail("POST %s: status %d: %s", path, status, answer)
		}
		return status == http.StatusCreated || status == http.StatusConflict
	})
}
