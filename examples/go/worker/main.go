// These workers take turns under an etcd lock, and write a report to a storage server.
//
// The bug: a worker that was paused keeps writing, although another one holds the lock by now. With FIXED=yes the
// storage refuses the fencing tokens of earlier holders. One printed line is all that the program does for the
// simulator.
package main

import (
	"context"
	"fmt"
	"log"
	"net/http"
	"os"
	"strconv"
	"strings"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

func main() {
	log.SetFlags(0)
	if len(os.Args) != 2 {
		log.Fatal("usage: worker storage | worker ENDPOINTS")
	}
	if os.Args[1] == "storage" {
		log.Fatal(http.ListenAndServe(":8080", &storage{isFenced: os.Getenv("FIXED") == "yes"}))
	}
	client, err := clientv3.New(clientv3.Config{Endpoints: strings.Split(os.Args[1], ",")})
	if err != nil {
		log.Fatal(err)
	}
	for {
		if err := takeTurn(client); err != nil {
			log.Print(err)
			time.Sleep(time.Second)
		}
	}
}

// takeTurn waits for the lock, and writes the five pages of a report.
func takeTurn(client *clientv3.Client) error {
	session, err := concurrency.NewSession(client, concurrency.WithTTL(5))
	if err != nil {
		return err
	}
	defer func() { _ = session.Close() }() // after an error the lease ends by itself
	lock := concurrency.NewMutex(session, "report-lock")
	if err := lock.Lock(context.Background()); err != nil {
		return err
	}
	host, _ := os.Hostname()
	// The token is the revision at which the worker got the lock, so it grows from holder to holder.
	url := fmt.Sprintf("http://storage:8080/?token=%d&writer=%s", lock.Header().Revision, host)
	for page := 1; page <= 5; page++ {
		time.Sleep(time.Second) // the work
		answer, err := http.Post(url, "text/plain", strings.NewReader("a page"))
		if err != nil {
			return err
		}
		_ = answer.Body.Close() // it is empty
		if answer.StatusCode != http.StatusOK {
			return fmt.Errorf("page %d is refused: %s", page, answer.Status)
		}
	}
	return nil
}

type storage struct {
	isFenced bool
	mutex    sync.Mutex
	newest   int64
}

func (s *storage) ServeHTTP(answer http.ResponseWriter, request *http.Request) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	token, err := strconv.ParseInt(request.FormValue("token"), 10, 64)
	if err != nil || s.isFenced && token < s.newest {
		answer.WriteHeader(http.StatusConflict)
		return
	}
	s.newest = token
	fmt.Println("@detcd write report", token, request.FormValue("writer"))
}
