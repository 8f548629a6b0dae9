# Deploys the files in the directory config to the keys under config/. Save it as .gitlab-ci.yml.
# docs/git.md explains the runner, the variables and the approval.
default:
  tags: [pontoon]

variables:
  PONTOON_ENDPOINTS: https://10.0.0.1:9121,https://10.0.0.2:9121,https://10.0.0.3:9121
  PONTOON_CA: ca.pem

# Shows what a deploy would change. Exit code 4 means only that some keys differ.
diff:
  stage: test
  rules:
    - if: $CI_PIPELINE_SOURCE == "merge_request_event"
    - if: $CI_PIPELINE_SOURCE != "schedule" && $CI_COMMIT_BRANCH == $CI_DEFAULT_BRANCH
  script:
    - export PONTOON_TOKEN="$PONTOON_READ_TOKEN"
    - pontoon diff config --prefix config/ --delete --trim-line-break > review.txt || [ $? = 4 ]
    - cat review.txt
    - echo "GUARD=$(awk 'END { print $NF }' review.txt)" > guard.env
  artifacts:
    reports:
      dotenv: guard.env

# Makes exactly the changes that the job diff has shown, once somebody starts it.
apply:
  stage: deploy
  needs: [diff]
  environment: production
  rules:
    - if: $CI_PIPELINE_SOURCE != "schedule" && $CI_COMMIT_BRANCH == $CI_DEFAULT_BRANCH
      when: manual
  script:
    - export PONTOON_TOKEN="$PONTOON_WRITE_TOKEN"
    - pontoon apply config --prefix config/ --delete --trim-line-break --if-revision "$GUARD" --yes

# Fails if somebody has changed a key without a commit. It runs in a pipeline schedule.
drift:
  stage: test
  rules:
    - if: $CI_PIPELINE_SOURCE == "schedule"
  script:
    - export PONTOON_TOKEN="$PONTOON_READ_TOKEN"
    - pontoon diff config --prefix config/ --delete --trim-line-break --names-only
