package kubernetes

import (
	"bufio"
	"errors"
	"io"
	"strings"
	"testing"

	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/types"
	yamlutil "k8s.io/apimachinery/pkg/util/yaml"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/restmapper"
	"sigs.k8s.io/yaml"
)

// apply applies a YAML stream with a default namespace, and returns the kinds and names.
func (s *server) apply(t testing.TB, namespace, stream string) []string {
	t.Helper()
	documents := yamlutil.NewYAMLReader(bufio.NewReader(strings.NewReader(stream)))
	var names []string
	for {
		document, err := documents.Read()
		if errors.Is(err, io.EOF) {
			return names
		} else if err != nil {
			t.Fatal(err)
		}
		object := &unstructured.Unstructured{}
		if err := yaml.Unmarshal(document, &object.Object); err != nil {
			t.Fatalf("%v\n%s", err, document)
		}
		if len(object.Object) == 0 {
			continue // a comment
		}
		names = append(names, object.GetKind()+" "+object.GetName())
		eventually(t, "the kind of "+names[len(names)-1]+" is served", func() error {
			err := s.applyOne(t, namespace, document)
			if err != nil && !meta.IsNoMatchError(err) {
				t.Fatalf("%s: %v", names[len(names)-1], err)
			}
			return err
		})
	}
}

// applyOne is like kubectl apply --server-side. Unknown or duplicate fields are errors.
func (s *server) applyOne(t testing.TB, namespace string, document []byte) error {
	t.Helper()
	object := &unstructured.Unstructured{}
	if err := yaml.Unmarshal(document, &object.Object); err != nil {
		return err
	}
	resource, err := s.resource(object, namespace)
	if err != nil {
		return err
	}
	_, err = resource.Patch(t.Context(), object.GetName(), types.ApplyPatchType, document,
		metav1.PatchOptions{FieldManager: "kubectl", FieldValidation: metav1.FieldValidationStrict})
	return err
}

func (s *server) resource(object *unstructured.Unstructured, namespace string) (dynamic.ResourceInterface, error) {
	groups, err := restmapper.GetAPIGroupResources(s.admin().Discovery())
	if err != nil {
		return nil, err
	}
	kind := object.GroupVersionKind()
	mapping, err := restmapper.NewDiscoveryRESTMapper(groups).RESTMapping(kind.GroupKind(), kind.Version)
	if err != nil {
		return nil, err
	}
	resource := dynamic.NewForConfigOrDie(s.config(admin)).Resource(mapping.Resource)
	if mapping.Scope.Name() == meta.RESTScopeNameRoot {
		return resource, nil
	}
	if own := object.GetNamespace(); own != "" {
		namespace = own
	}
	return resource.Namespace(namespace), nil
}
