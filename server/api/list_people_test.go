package api

import (
	"maps"
	"slices"
	"testing"

	"llmos/proto/fault"
	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
)

func TestListPeopleResolvesUserIDsToNames(t *testing.T) {
	c := newTeamCluster(t)
	// User rita is a member of queue red, and user bea is a member of queue blue.
	bea := c.mustSubmit("bea", teamJobSpec("train", "blue")).User
	lookUp := func(ids ...string) (*pb.ListPeopleResponse, error) {
		return c.accessClient("rita").ListPeople(c.ctx, &pb.ListPeopleRequest{NameIds: ids})
	}
	want := map[string]string{bea: "bea"}
	for name, ids := range map[string][]string{
		"one ID":             {bea},
		"with an unknown ID": {bea, "u-unknown"},
		"at the limit":       slices.Repeat([]string{bea}, limits.NameLookups),
	} {
		resp, err := lookUp(ids...)
		if err != nil || !maps.Equal(resp.Names, want) || len(resp.People) != 0 {
			t.Errorf("%s: ListPeople() = %v, %v; want the names %v and no user records", name, resp, err, want)
		}
	}
	_, err := lookUp(slices.Repeat([]string{bea}, limits.NameLookups+1)...)
	c.wantError(err, invalid, "name_ids: the request has 1001 user IDs; the limit is 1000")
}

func TestUserWithoutRoleListsOnlyThemselves(t *testing.T) {
	c := newTeamCluster(t)
	if _, err := c.accessClient("olga").SetRole(c.ctx, &pb.SetRoleRequest{Change: &pb.SetRole{Person: "rita", Queue: "red"}}); err != nil {
		t.Fatal(err)
	}
	resp, err := c.accessClient("rita").ListPeople(c.ctx, &pb.ListPeopleRequest{})
	if err != nil || len(resp.People) != 1 || resp.People[0].Person.Name != "rita" || len(resp.People[0].Roles) != 0 {
		t.Fatalf("ListPeople() = %v, %v; want only rita, without roles", resp, err)
	}
	if _, err := c.accessClient("rita").ListPeople(c.ctx, &pb.ListPeopleRequest{NameIds: []string{resp.Caller}}); fault.Kind(err) != pb.ErrorKind_ERROR_KIND_DENIED {
		t.Errorf("ListPeople(name_ids) returned the error %v, want a denial", err)
	}
}
