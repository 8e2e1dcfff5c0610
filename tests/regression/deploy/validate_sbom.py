"""Validates an SBOM with the CycloneDX project's library. `package.py` runs it in an environment that has the library."""

import json
import sys
from pathlib import Path

from cyclonedx.schema import SchemaVersion
from cyclonedx.spdx import is_expression, is_supported_id
from cyclonedx.validation.json import JsonStrictValidator
from packageurl import PackageURL

text = Path(sys.argv[1]).read_text()
if error := JsonStrictValidator(SchemaVersion.V1_6).validate_str(text):
    sys.exit(f"the SBOM does not follow the schema: {error}")

# The schema accepts any text as a package URL or a licence expression.
for component in json.loads(text)["components"]:
    purl = component.get("purl")
    if purl and PackageURL.from_string(purl).to_string() != purl:
        sys.exit(f"{purl} is not a canonical package URL")

    for licence in component.get("licenses", []):
        expression = licence.get("expression")
        # SPDX allows a plus sign after any licence, which the library's parser does not know.
        if expression and not is_expression(expression) and not is_supported_id(expression.removesuffix("+")):
            sys.exit(f"the licence of {component['name']} is not an SPDX expression: {expression}")
