// Go's fleet. storm_release_test.go describes its commands.
package main

import (
	"bufio"
	"context"
	"fmt"
	"log"
	"os"
	"strings"

	"github.com/fencelock/fencelock/client"
)

func main() {
	cfg, err := client.ConfigFromEnv()
	check(err)
	cfg.Endpoints = strings.Split(os.Args[1], ",")

	var held []*client.Lock
	for input := bufio.NewScanner(os.Stdin); input.Scan(); {
		for _, name := range strings.Fields(input.Text())[1:] {
			c, err := client.New(cfg)
			check(err)
			l, err := c.Lock(context.Background(), name)
			check(err)
			held = append(held, l)
		}

		lost := 0
		for _, l := range held {
			if l.Err() != nil {
				lost++
			}
		}
		fmt.Println("ok", lost)
	}
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
