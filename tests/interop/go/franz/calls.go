// The calls of tests/faults/test_retries.py, which describes the input and the output.
package main

import (
	"bufio"
	"fmt"
	"os"
	"strings"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
)

func call(c *kgo.Client, operation string) error {
	switch operation {
	case "produce":
		return c.ProduceSync(ctx, kgo.StringRecord("x")).FirstErr()
	case "consume":
		return c.PollFetches(ctx).Err()
	case "commit":
		return c.CommitRecords(ctx, &kgo.Record{Topic: "t", LeaderEpoch: -1})
	case "create":
		_, err := kadm.NewClient(c).CreateTopic(ctx, 1, 1, nil, unique("t"))
		return err
	}
	if err := c.BeginTransaction(); err != nil {
		return err
	}
	if err := call(c, "produce"); err != nil {
		return err
	}
	return c.EndTransaction(ctx, kgo.TryCommit)
}

func calls() {
	clients := map[string]*kgo.Client{}
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		name, operation, _ := strings.Cut(lines.Text(), " ")
		if clients[name] == nil {
			options := map[string][]kgo.Opt{
				"consume":  {kgo.ConsumerGroup(name), kgo.ConsumeTopics("t"), kgo.DisableAutoCommit()},
				"transact": {kgo.TransactionalID(name)},
			}
			clients[name] = client(append(options[operation], kgo.ClientID(name), kgo.DefaultProduceTopic("t"))...)
		}
		go func(c *kgo.Client) {
			if err := call(c, operation); err != nil {
				fmt.Println(name, err)
			} else {
				fmt.Println(name, "ok")
			}
		}(clients[name])
	}
}
