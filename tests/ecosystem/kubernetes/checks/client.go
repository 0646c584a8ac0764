package main

import (
	"bytes"
	"crypto/tls"
	"encoding/json"
	"io"
	"net/http"
	"strconv"
	"strings"
	"time"
)

// object has the fields of all kinds that the checks read or write. The zero values are left out.
type object struct {
	APIVersion string            `json:"apiVersion,omitempty"`
	Kind       string            `json:"kind,omitempty"`
	Metadata   metadata          `json:"metadata"`
	Data       map[string]string `json:"data,omitempty"`
	// Event
	InvolvedObject map[string]string `json:"involvedObject,omitempty"`
	// List
	Items []object `json:"items,omitempty"`
	// Status: an error with its HTTP status
	Code    int    `json:"code,omitempty"`
	Message string `json:"message,omitempty"`
}

type metadata struct {
	Name            string `json:"name,omitempty"`
	Namespace       string `json:"namespace,omitempty"`
	ResourceVersion string `json:"resourceVersion,omitempty"`
	Continue        string `json:"continue,omitempty"`
}

// names returns the names of a list's items.
func (o object) names() string {
	var names []string
	for _, item := range o.Items {
		names = append(names, item.Metadata.Name)
	}
	return strings.Join(names, " ")
}

// version returns the resource version as a number, which is the store's revision.
func (o object) version() int64 {
	version, err := strconv.ParseInt(o.Metadata.ResourceVersion, 10, 64)
	if err != nil {
		fail("%v", err)
	}
	return version
}

// client speaks JSON with one API server.
type client struct {
	url  string
	http http.Client
}

func newClient(url string) *client {
	// The API server makes its own certificate, and listens on loopback only.
	transport := &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}, MaxIdleConnsPerHost: 200}
	return &client{url, http.Client{Transport: transport, Timeout: time.Minute}}
}

func (c *client) open(method, path string, body any) (*http.Response, error) {
	content, err := json.Marshal(body)
	if err != nil {
		fail("%v", err)
	}
	request, err := http.NewRequest(method, c.url+path, bytes.NewReader(content))
	if err != nil {
		fail("%v", err)
	}
	request.Header.Set("Authorization", "Bearer "+token)
	request.Header.Set("Content-Type", "application/json")
	if method == http.MethodPatch {
		request.Header.Set("Content-Type", "application/merge-patch+json")
	}
	return c.http.Do(request)
}

// send returns the status and the body of an answer. Without an answer the status is 0, and the body says why.
func (c *client) send(method, path string, body any) (int, []byte) {
	answer, err := c.open(method, path, body)
	if err != nil {
		return 0, []byte(err.Error())
	}
	defer answer.Body.Close()
	content, err := io.ReadAll(answer.Body)
	if err != nil {
		return 0, []byte(err.Error())
	}
	return answer.StatusCode, content
}

// expect sends a request, and fails unless the answer has this status.
func (c *client) expect(want int, method, path string, body any) (answer object) {
	status, content := c.send(method, path, body)
	if status != want {
		fail("%s %s: status %d instead of %d: %s", method, path, status, want, content)
	}
	if err := json.Unmarshal(content, &answer); err != nil {
		fail("%s %s: %v in %s", method, path, err, content)
	}
	return answer
}

type event struct {
	Type   string
	Object object
}

// watch is a stream of events. It ends after the client's timeout.
type watch struct {
	path    string
	body    io.Closer
	decoder *json.Decoder
}

// watch sees the changes after a resource version.
func (c *client) watch(path, version string) *watch {
	path += "?watch=1&resourceVersion=" + version
	answer, err := c.open(http.MethodGet, path, nil)
	if err != nil {
		fail("%v", err)
	}
	if answer.StatusCode != http.StatusOK {
		answer.Body.Close()
		fail("GET %s: status %d", path, answer.StatusCode)
	}
	return &watch{path, answer.Body, json.NewDecoder(answer.Body)}
}

func (w *watch) close() { w.body.Close() }

func (w *watch) next() (next event) {
	if err := w.decoder.Decode(&next); err != nil {
		fail("GET %s: no further event: %v", w.path, err)
	}
	return next
}

// expect fails unless the next event is this one.
func (w *watch) expect(kind, name string) object {
	next := w.next()
	if next.Type != kind || next.Object.Metadata.Name != name {
		fail("GET %s: %s %s%s instead of %s %s", w.path, next.Type, next.Object.Metadata.Name, next.Object.Message, kind, name)
	}
	return next.Object
}
