package main

import (
	"bufio"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"time"
)

const (
	// An API server needs ten seconds of processor time to start.
	startBound = 2 * time.Minute
	eventTTL   = 5 * time.Second
	// The API server compacts at the revision of one interval ago.
	compactionInterval = 5 * time.Second
	token              = "checks"
)

// apiSettings are those of an API server that differ between the checks and the measurement.
type apiSettings struct {
	environment, flags []string
}

var forChecks = apiSettings{flags: []string{
	"--event-ttl=" + eventTTL.String(), "--etcd-compaction-interval=" + compactionInterval.String(),
	// So each request for configmaps reaches the store. Those for custom resources use the API server's cache.
	"--watch-cache-sizes=configmaps#0",
}}

// process is a running program. Its output goes to a log.
type process struct {
	command *exec.Cmd
	ended   chan struct{}
}

func start(log, binary string, environment []string, arguments ...string) *process {
	output, err := os.OpenFile(log, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		fail("no log: %v", err)
	}
	defer output.Close()
	started := &process{exec.Command(binary, arguments...), make(chan struct{})}
	started.command.Env = append(os.Environ(), environment...)
	started.command.Stdout, started.command.Stderr = output, output
	if err := started.command.Start(); err != nil {
		fail("%s does not start: %v", binary, err)
	}
	go func() {
		_ = started.command.Wait()
		close(started.ended)
	}()
	return started
}

func (p *process) runs() bool {
	select {
	case <-p.ended:
		return false
	default:
		return true
	}
}

func (p *process) kill() {
	_ = p.command.Process.Kill()
	<-p.ended
}

// member is one member of the store.
type member struct {
	binary, log string
	client      string
	arguments   []string
	process     *process
}

func (m *member) start() { m.process = start(m.log, m.binary, nil, m.arguments...) }

func (m *member) kill() { m.process.kill() }

var monitor = http.Client{Timeout: 5 * time.Second}

func (m *member) healthy() bool {
	if !m.process.runs() {
		fail("the member ended, see %s", m.log)
	}
	answer, err := monitor.Get(m.client + "/health")
	if err != nil {
		return false
	}
	defer answer.Body.Close()
	return answer.StatusCode == http.StatusOK
}

func (m *member) metric(name string) int64 {
	answer, err := monitor.Get(m.client + "/metrics")
	if err != nil {
		fail("no metrics: %v", err)
	}
	defer answer.Body.Close()
	for lines := bufio.NewScanner(answer.Body); lines.Scan(); {
		if value, found := strings.CutPrefix(lines.Text(), name+" "); found {
			number, err := strconv.ParseFloat(value, 64)
			if err != nil {
				fail("metric %s: %v", name, err)
			}
			return int64(number)
		}
	}
	fail("%s has no metric %s", m.client, name)
	return 0
}

// cluster is a store with one API server on it.
type cluster struct {
	members   []*member
	apiserver *process
	api       *client
}

func startCluster(binaries [2]string, dir string, size int, api apiSettings) *cluster {
	if err := os.Mkdir(dir, 0o755); err != nil {
		fail("no directory: %v", err)
	}
	started := &cluster{}
	var peers, urls []string
	for i := range size {
		peers = append(peers, fmt.Sprintf("m%d=http://%s", i, freeAddress()))
		urls = append(urls, "http://"+freeAddress())
	}
	for i, url := range urls {
		name, peer, _ := strings.Cut(peers[i], "=")
		started.members = append(started.members, &member{
			binary: binaries[0], log: dir + "/" + name + ".log", client: url,
			arguments: []string{
				"--name=" + name, "--data-dir=" + dir + "/" + name, "--initial-cluster=" + strings.Join(peers, ","),
				"--listen-client-urls=" + url, "--advertise-client-urls=" + url,
				"--listen-peer-urls=" + peer, "--initial-advertise-peer-urls=" + peer,
			},
		})
	}
	for _, member := range started.members {
		member.start()
	}
	for _, member := range started.members {
		eventually("the member is healthy", startBound, member.healthy)
	}
	started.startAPI(binaries[1], dir, urls, api)
	return started
}

func (c *cluster) startAPI(binary, dir string, urls []string, api apiSettings) {
	address := freeAddress()
	host, port, _ := net.SplitHostPort(address)
	log, key, tokens := dir+"/kube-apiserver.log", dir+"/service-account.pem", dir+"/tokens.csv"
	writeKey(key)
	write(tokens, []byte(token+",checks,1,system:masters\n"))
	c.apiserver = start(log, binary, api.environment, append([]string{
		"--etcd-servers=" + strings.Join(urls, ","),
		"--bind-address=" + host, "--advertise-address=" + host, "--secure-port=" + port,
		"--cert-dir=" + dir + "/certificates", "--token-auth-file=" + tokens, "--authorization-mode=AlwaysAllow",
		"--service-account-issuer=https://checks.test", "--service-account-key-file=" + key,
		"--service-account-signing-key-file=" + key, "--service-cluster-ip-range=10.0.0.0/24",
		"--endpoint-reconciler-type=none",
	}, api.flags...)...)
	c.api = newClient("https://" + address)
	eventually("the API server is ready", startBound, func() bool {
		if !c.apiserver.runs() {
			fail("the API server ended, see %s", log)
		}
		status, _ := c.api.send("GET", "/readyz", nil)
		return status == http.StatusOK
	})
}

func (c *cluster) stop() {
	c.apiserver.kill()
	for _, member := range c.members {
		member.kill()
	}
}

// running returns the members that were not killed.
func (c *cluster) running() (members []*member) {
	for _, member := range c.members {
		if member.process.runs() {
			members = append(members, member)
		}
	}
	return members
}

func (c *cluster) leader() (leader *member) {
	eventually("there is a leader", startBound, func() bool {
		for _, member := range c.running() {
			if member.metric("etcd_server_is_leader") == 1 {
				leader = member
			}
		}
		return leader != nil
	})
	return leader
}

var nextPort = 20_000 + os.Getpid()*617%10_000

// freeAddress returns a loopback address with a port below those that the kernel gives to outgoing connections. So a
// member can start again at its address.
func freeAddress() string {
	for range 10_000 {
		address := fmt.Sprintf("127.0.0.1:%d", nextPort)
		if nextPort++; nextPort == 30_000 {
			nextPort = 20_000
		}
		if listener, err := net.Listen("tcp", address); err == nil {
			listener.Close()
			return address
		}
	}
	fail("no port is free")
	return ""
}

func writeKey(path string) {
	key, err := rsa.GenerateKey(rand.Reader, 2048)
	if err != nil {
		fail("no key: %v", err)
	}
	write(path, pem.EncodeToMemory(&pem.Block{Type: "RSA PRIVATE KEY", Bytes: x509.MarshalPKCS1PrivateKey(key)}))
}

func write(path string, content []byte) {
	if err := os.WriteFile(path, content, 0o600); err != nil {
		fail("cannot write: %v", err)
	}
}
