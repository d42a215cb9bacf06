package recipe_test

import (
	"context"
	"fmt"
	"log"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/client/recipe"
)

// Every replica calls Once on the hour, and one of them builds the report.
func ExampleOnce() {
	c, err := client.New(client.Config{})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()

	job := recipe.Job{Name: "reports/hourly", Every: time.Hour, MaxSilence: time.Minute}
	run, err := recipe.Once(context.Background(), c, job, func(ctx context.Context, l *client.Lock, _ time.Time) error {
		for _, region := range []string{"north", "south"} {
			if _, err := l.KV().Put(ctx, region, []byte("the report")); err != nil {
				return err // also if ctx has ended: nil would say that the whole job is done
			}
		}
		return nil
	})
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println("the report was built by", run.Owner)
}

// Every replica takes part in the election, and announces its address while it leads.
func ExampleLead() {
	c, err := client.New(client.Config{})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()

	election := recipe.Election{Name: "jobs/scheduler", Value: []byte("10.0.0.7:8080")}
	err = recipe.Lead(context.Background(), c, election, func(ctx context.Context, l *client.Lock) error {
		fmt.Println("leading with token", l.Token())
		<-ctx.Done() // work here until the leadership ends
		return nil
	})
	log.Print(err)
}
