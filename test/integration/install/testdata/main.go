// This program takes a lock with a traced client, and prints its token.
package main

import (
	"context"
	"fmt"
	"log"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/client/oteltrace"
)

func main() {
	cfg, err := client.ConfigFromEnv()
	if err != nil {
		log.Fatal(err)
	}
	cfg.Observer = oteltrace.New(nil)
	c, err := client.New(cfg)
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()

	lock, err := c.Lock(context.Background(), "go")
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(uint64(lock.Token()))
}
