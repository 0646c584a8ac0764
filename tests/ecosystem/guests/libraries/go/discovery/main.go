// This program registers one service after another with go-zero, and waits until its subscriber sees them all.
package main

import (
	"fmt"
	"log"
	"os"
	"strings"
	"time"

	"github.com/zeromicro/go-zero/core/discov"
)

func main() {
	endpoints := strings.Split(os.Getenv("DETCD_ENDPOINTS"), ",")
	subscriber, err := discov.NewSubscriber(endpoints, "service")
	if err != nil {
		log.Fatal(err)
	}
	for round := 1; round <= 8; round++ {
		publisher := discov.NewPublisher(endpoints, "service", fmt.Sprint("instance-", round))
		for publisher.KeepAlive() != nil {
			time.Sleep(200 * time.Millisecond)
		}
		for len(subscriber.Values()) != round {
			time.Sleep(200 * time.Millisecond)
		}
		fmt.Printf("round %d is done\n", round)
		time.Sleep(time.Second)
	}
}
