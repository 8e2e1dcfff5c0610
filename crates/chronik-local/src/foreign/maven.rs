//! Java artifacts from Maven Central, copied into one directory per set.

use std::path::Path;
use std::process::Command;

use super::tool::{install_dir, install_once, require, run};
use crate::error::LocalError;

/// `group:artifact:version`; no transitive dependency is excluded. The artifact may end in `:classifier`.
pub type Coordinate<'a> = (&'a str, &'a str, &'a str);

/// Copies the artifacts and everything they need at run time; returns the class path `dir/*`.
pub fn class_path(name: &str, artifacts: &[Coordinate<'_>]) -> Result<String, LocalError> {
    require_java()?;
    let dir = install_dir(name)?;
    let pom = pom(artifacts);
    install_once(&dir, &pom, || copy_dependencies(&dir, &pom))?;
    Ok(format!("{}/jars/*", dir.display()))
}

/// Checks for Java 17 and Maven; the error names the command that installs them.
pub fn require_java() -> Result<(), LocalError> {
    const NEXT_STEP: &str = "apt-get install -y openjdk-17-jdk-headless maven";
    require("java", NEXT_STEP)?;
    require("javac", NEXT_STEP)?;
    require("mvn", NEXT_STEP)
}

fn copy_dependencies(dir: &Path, pom: &str) -> Result<(), LocalError> {
    let pom_path = dir.join("pom.xml");
    std::fs::write(&pom_path, pom).map_err(LocalError::file("write", &pom_path))?;
    let mut maven = Command::new("mvn");
    maven
        .current_dir(dir)
        .args(["-B", "-q", "dependency:copy-dependencies"])
        .args(["-DoutputDirectory=jars", "-DincludeScope=runtime"]);
    run("mvn dependency:copy-dependencies", &mut maven).map(drop)
}

fn pom(artifacts: &[Coordinate<'_>]) -> String {
    let mut dependencies = String::new();
    for (group, artifact, version) in artifacts {
        let (artifact, classifier) = match artifact.split_once(':') {
            Some((name, classifier)) => (name, format!("<classifier>{classifier}</classifier>")),
            None => (*artifact, String::new()),
        };
        dependencies.push_str(&format!(
            "    <dependency><groupId>{group}</groupId><artifactId>{artifact}</artifactId><version>{version}</version>{classifier}</dependency>\n"
        ));
    }

    format!(
        "<project xmlns=\"http://maven.apache.org/POM/4.0.0\">\n  <modelVersion>4.0.0</modelVersion>\n  \
         <groupId>chronik</groupId><artifactId>foreign</artifactId><version>1</version>\n  \
         <dependencies>\n{dependencies}  </dependencies>\n</project>\n"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_artifact_is_in_the_pom() {
        let pom = pom(&[("g", "one", "1.0"), ("g", "two:test", "2.0")]);
        assert!(pom.contains("<artifactId>one</artifactId><version>1.0</version>"));
        assert!(
            pom.contains("<artifactId>two</artifactId><version>2.0</version><classifier>test<")
        );
    }
}
