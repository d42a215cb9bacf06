package history_test

import (
	"context"
	"fmt"
	"log"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/client/history"
)

func ExampleFollow() {
	c, err := client.New(client.Config{Endpoints: []string{"localhost:2379"}})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()

	for e, err := range history.Follow(context.Background(), c, history.Query{Prefix: "kitchen/"}) {
		switch {
		case err != nil:
			log.Print(err)
		case e.Kind == history.Gap:
			fmt.Println("events may be missing until", e.To)
		case e.Kind != history.Progress:
			fmt.Println(e.Kind, e.Lock, e.Owner)
		}
	}
}
