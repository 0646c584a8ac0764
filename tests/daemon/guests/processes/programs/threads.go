// Does what its argument names with several goroutines, which make no system call.
package main

import (
	"fmt"
	"os"
	"sync"
	"sync/atomic"
	"time"
)

var (
	flag    atomic.Bool
	counter int
	balance = 100
)

func main() {
	switch kind := os.Args[1]; kind {
	case "race", "locked":
		addTwice(kind == "locked")
	case "bank":
		for amount := 10; ; amount += 10 {
			time.Sleep(time.Second)
			withdraw(amount)
		}
	default:
		if len(os.Args) == 2 {
			time.AfterFunc(300*time.Millisecond, func() { flag.Store(true) })
		}
		fmt.Println("done after", spin(kind))
	}
}

//go:noinline
func spin(kind string) (rounds int) {
	closed := make(chan int)
	close(closed)
	switch kind {
	case "idle":
		for !flag.Load() {
		}
	case "count":
		for !flag.Load() {
			rounds++
		}
	case "select":
		for never := make(chan int); !flag.Load(); rounds++ {
			select {
			case <-closed:
			case <-never:
			}
		}
	}
	return rounds
}

func addTwice(locks bool) {
	var mutex sync.Mutex
	var group sync.WaitGroup
	for range 2 {
		group.Go(func() {
			for range 1000 {
				if locks {
					mutex.Lock()
				}
				counter++
				if locks {
					mutex.Unlock()
				}
			}
		})
	}
	group.Wait()
	if counter != 2000 {
		fmt.Println("@detcd fail the counter is", counter)
	}
}

func withdraw(amount int) {
	balance -= amount
	if balance < 0 {
		fmt.Println("@detcd fail the account is overdrawn")
	}
}
