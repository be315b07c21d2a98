"""The former script ``python -m nebula.broker.kafka.rights_reference``, which prints the required ACLs."""

from nebula.broker.kafka.reference import acls_page as page

if __name__ == "__main__":
    print(page(), end="")
